"""Not a task module: one of its tasks is imported by the app's `tasks`, and one is not."""

from django.tasks import task

from django_mqlite.task_backend import task_options


@task()
@task_options(unique="order-{order}")
def send_receipt(order):
    return f"receipt {order}"


@task()
def not_imported():
    pass
