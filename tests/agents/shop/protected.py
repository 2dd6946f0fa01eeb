"""A trigger that forbids new effects, and a task that ignores it."""

import pgtrigger

from django_mqlite import task

from .models import Effect
from .tasks import record

pgtrigger.register(pgtrigger.Protect(name="protect", operation=pgtrigger.Insert))(Effect)


@task(takes_context=True, max_attempts=1)
def report_progress(context):
    with pgtrigger.ignore():
        context.set_progress(0.5, "half")
        return record(report_progress.get_result(context.task_result.id).progress["text"])
