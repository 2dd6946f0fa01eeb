from django_mqlite.workflows import Call, workflow

from .tasks import current_schema


@workflow
def schemas(flow):
    """Return the schema of a child, and of a step after the run has been resumed."""
    return [flow.call("child", Call(current_schema)), flow.step("step", current_schema.func)]
