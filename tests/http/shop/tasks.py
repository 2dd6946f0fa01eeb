"""The tasks that clients call by name."""

from django.tasks import task

from django_mqlite.task_backend import task_options

from .emails import send_receipt  # noqa: F401


@task()
def add(a, b):
    return a + b


@task(takes_context=True)
def echo(context, /, *args, **kwargs):
    context.set_progress(0.5, "half")
    return {"args": args, "kwargs": kwargs}


@task()
@task_options(max_attempts=2, backoff=0)
def fail(card):
    raise PermissionError(f"card {card} was declined")


@task(priority=3)
@task_options(unique="order-{order}", ttl=3_600)
def ship(order):
    pass


@task()
@task_options(unique="page-{page}", debounce=60, limit_key="site-{site}")
def reindex(page, site):
    pass
