"""A site enqueues more work than a worker has threads, and waits for the results."""

from contextlib import suppress

from django.contrib.auth.models import Group
from django.db import transaction

from django_mqlite.models import Message
from tests.neighbors.engines import tasks
from tests.support.waiting import PATIENCE, wait_until


def is_worker_listening():
    return tasks.query("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'")


def run():
    wait_until(is_worker_listening, "the worker to request notifications")
    with suppress(KeyError), transaction.atomic():
        tasks.plain.enqueue("rolled back")
        raise KeyError
    kinds = (tasks.plain, tasks.atomic, tasks.in_a_loop)
    calls = {f"{kind.name} {n}": kind for kind in kinds for n in range(12)}
    with transaction.atomic():
        results = [kind.enqueue(name) for name, kind in calls.items()]
    slow = tasks.slow_query.enqueue()

    assert tasks.of_celery.delay("Celery").get(timeout=PATIENCE) == "Celery"
    ended = [result.wait(timeout=PATIENCE) for result in results]
    assert [(result.return_value, result.attempts) for result in ended] == [(n, 1) for n in calls]
    assert "Timeout" in slow.wait(timeout=PATIENCE).errors[0].exception_class_path
    assert sorted(Group.objects.values_list("name", flat=True)) == sorted([*calls, "Celery"])
    assert not Message.objects.filter(state="locked").exists()
