"""A unique task with another decorator, whose key has a new form since 0.6.0."""

from django.db import transaction

from django_mqlite import task


@task(queue_name="reports", unique=True)
@transaction.atomic
def summarize(month):
    return month
