"""A task for each way to end."""

from django.tasks import task


@task
def add(first, second):
    return {"sum": first + second}


@task
def fail():
    raise ValueError("Café “closed”")


@task
def return_an_object():
    return object()
