from django.db import connection
from django.dispatch import receiver
from django.tasks import signals, task

from django_mqlite import Reject
from django_mqlite.task_backend import task_options

from .models import Order


@task
def ship(pk):
    return Order.objects.filter(pk=pk).update(shipped_by="ship")


@task
@task_options(atomic=True)
def ship_atomically(pk):
    return Order.objects.filter(pk=pk).update(shipped_by="ship_atomically")


@task
async def ship_async(pk):
    return await Order.objects.filter(pk=pk).aupdate(shipped_by="ship_async")


@task
def ship_from_async_view(pk):
    return Order.objects.filter(pk=pk).update(shipped_by="ship_from_async_view")


@task
def session():
    """Return the pid, the path that the session came with, and the names of the visible orders."""
    connection.ensure_connection()
    ((pid, path),) = connection.connection.execute(
        "SELECT pg_backend_pid(), current_setting('search_path')"
    )
    return [pid, path, sorted(set(Order.objects.values_list("name", flat=True)))]


@task
def current_schema():
    with connection.cursor() as cursor:
        cursor.execute("SELECT current_schema()")
        return cursor.fetchone()[0]


@task
@task_options(unique=True)
def export(switch_to=None):
    """Return the class of the active tenant, and the names of its orders."""
    exported = [type(connection.tenant).__name__, *{order.name for order in Order.objects.all()}]
    if switch_to:
        connection.set_schema(switch_to)
    return exported


@task
@task_options(unique="check-{name}")
def require_order(name):
    if not Order.objects.filter(name=name).exists():
        raise Reject("NoOrder")
    return connection.schema_name


@task
@task_options(atomic=True)
def order_atomically(name):
    Order.objects.create(name=name)


@task
def refuse(pk):
    raise Reject("SoldOut")


@receiver(signals.task_finished)
def on_finished(task_result, **kwargs):
    if task_result.task.func is refuse.func:
        with task_result.restore_context():
            ship.enqueue(*task_result.args)
