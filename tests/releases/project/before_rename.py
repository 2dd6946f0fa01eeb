"""The task of renamed.py under its first name. Only fill.py imports this module."""

from django_mqlite import task


@task(queue_name="later", unique=True)
def greet(name):
    raise AssertionError("A worker must run the renamed task instead.")
