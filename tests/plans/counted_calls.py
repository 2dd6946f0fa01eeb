"""The Python calls of an enqueue and of a delivery. test_python_calls.py runs these tests."""

from collections import Counter
from functools import partial

import pytest
from django.db import connection

from django_mqlite import enqueue, task
from django_mqlite.store.enqueue.postgresql import FIRST_ENQUEUES
from django_mqlite.task_backend.compat import signals
from django_mqlite.worker.options import WorkerOptions
from django_mqlite.worker.upkeep.registry import WorkerEntry
from tests.support.python_calls import count_calls
from tests.support.stepped_worker import make_worker  # noqa: F401

pytestmark = pytest.mark.django_db(transaction=True)

MOST_CALLS = {"sqlite": (119, 201), "postgresql": (110, 190)}
"""The calls of the package's functions for each task, and for each transaction of the worker."""

LOCKING = ("django_mqlite.sqlite3.connection.", "django_mqlite.sqlite3.writer_queue.")
"""The modules of SQLite's write lock, whose calls depend on other writers."""


@task
def do_nothing(number):
    pass


def calls_of_a_step(make_worker, threads):  # noqa: F811
    """Count the calls that run a batch of tasks, settle it, and claim the next one."""
    for number in range(6 * threads):
        do_nothing.enqueue(number)
    entry = WorkerEntry(WorkerOptions(using="default", queues=("default",)))
    worker, steps = make_worker("default", threads=threads, entry=entry), []
    for _ in range(4):
        with count_calls() as calls:
            worker.step()
        steps.append(calls)
    while worker.pool.is_busy:
        worker.step()
    return min(steps, key=Counter.total)  # without the first calls, and those that a timer causes


@pytest.fixture(autouse=True)
def _as_in_production(django_db_blocker, caplog):
    """Let nothing observe the cursors, or log each task, as pytest does."""
    caplog.set_level("WARNING", signals.logger.name)
    with django_db_blocker.unblock():
        yield


def test_delivery_makes_few_python_calls(make_worker, make_queue):  # noqa: F811
    make_queue("default")

    eight, nine = (calls_of_a_step(make_worker, threads) for threads in (8, 9))

    per_task = (nine - eight).total()
    per_batch = eight.total() - 8 * per_task
    most_per_task, most_per_batch = MOST_CALLS[connection.vendor]
    assert 0 < per_task <= most_per_task, nine - eight
    assert per_batch <= most_per_batch, eight


@pytest.mark.parametrize(
    ("action", "limits"),
    [
        (partial(do_nothing.enqueue, 1), {"sqlite": 75, "postgresql": 68}),
        (partial(enqueue, "default", {"a": 1}), {"sqlite": 60, "postgresql": 53}),
    ],
    ids=["task", "message"],
)
def test_enqueue_makes_few_python_calls(make_queue, action, limits):
    make_queue("default")
    for _ in range(FIRST_ENQUEUES + 1):
        action()

    with count_calls() as calls:
        action()

    counted = {name: count for name, count in calls.items() if not name.startswith(LOCKING)}
    assert 0 < sum(counted.values()) <= limits[connection.vendor], counted
