from celery import shared_task
from django.contrib.auth.models import Group
from django.db import connection, transaction
from django.tasks import task

from django_mqlite.task_backend import task_options


def query(sql, *params):
    with connection.cursor() as cursor:
        cursor.execute(sql, params)
        return cursor.fetchone()[-1]


def save(name):
    """Keep a connection for a while, and check that the answer is that of this query."""
    assert query("SELECT pg_sleep(0.2), %s", name) == name
    return Group.objects.create(name=name).name


@task(takes_context=True)
def plain(context, name):
    with transaction.atomic():
        context.set_progress(0.5)
        return save(name)


@task
@task_options(atomic=True)
def atomic(name):
    return save(name)


@task
async def in_a_loop(name):
    return (await Group.objects.acreate(name=name)).name


@task
@task_options(timeout=1, max_attempts=1)
def slow_query():
    query("SELECT pg_sleep(600)")


@shared_task
def of_celery(name):
    return save(name)
