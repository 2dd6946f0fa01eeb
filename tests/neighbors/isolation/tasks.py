from django.db import connection

from django_mqlite import Reject, task
from django_mqlite.workflows import workflow
from tests.neighbors.shop.models import Order


def pay(order_id):
    """The body of the task `charge` in calls.md."""
    if not Order.objects.filter(pk=order_id).update(shipped_by="charge"):
        raise Reject("NoOrder")


def create_report(day):
    """The function that schedules.md leaves to its reader."""
    return f"{connection.schema_name} {day}"


@task
def report_for(customer_id):
    return [connection.schema_name, customer_id]


@task(takes_context=True)
def echo(context, text):
    context.set_progress(0.5, text)
    return f"{text} in {connection.schema_name}"


@task(queue_name="imports", limit_key="customer-{customer_id}")
def load(customer_id):
    return connection.schema_name


@task(max_attempts=1)
def fail(text):
    raise {"acme": KeyError, "globex": OverflowError}[connection.schema_name](text)


@task(max_attempts=1)
def crash():
    raise ArithmeticError(f"a bug in {connection.schema_name}")


@workflow
def approve(flow, text):
    flow.step("note", str, text)
    return [connection.schema_name, flow.wait("decision")]
