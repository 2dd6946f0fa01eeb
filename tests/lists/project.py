"""The task module of these tests. The fixture `define` adds bulk tasks to it."""

from django_mqlite import task


@task
def single(item):
    return item
