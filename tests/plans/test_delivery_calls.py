"""The Python calls of a delivery. A change that adds some has to raise these numbers on purpose."""

from collections import Counter
from types import SimpleNamespace

import pytest
from django.db import connection, connections

from django_mqlite import task
from django_mqlite.worker.delivery import cleanup
from django_mqlite.worker.options import WorkerOptions
from django_mqlite.worker.upkeep.registry import WorkerEntry
from tests.support.python_calls import count_calls, unobserved_tasks  # noqa: F401
from tests.support.stepped_worker import make_worker  # noqa: F401

pytestmark = pytest.mark.django_db(transaction=True)

MOST_CALLS = {"sqlite": (119, 200), "postgresql": (110, 190)}
"""The calls of the package's functions for each task, and for each transaction of the worker."""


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
def _as_in_a_worker(monkeypatch, django_db_blocker):
    """Hide the connections that other tests have left, and whatever observes their cursors."""
    own = connections["default"]
    monkeypatch.setattr(cleanup, "connections", SimpleNamespace(all=lambda **options: [own]))
    monkeypatch.setattr(own, "execute_wrappers", [])
    with django_db_blocker.unblock():
        yield


@pytest.mark.not_on_libsql("sends each statement through its own driver")
@pytest.mark.usefixtures("unobserved_tasks")
def test_delivery_makes_few_python_calls(make_worker, make_queue):  # noqa: F811
    make_queue("default")

    eight, nine = (calls_of_a_step(make_worker, threads) for threads in (8, 9))

    per_task = (nine - eight).total()
    per_batch = eight.total() - 8 * per_task
    most_per_task, most_per_batch = MOST_CALLS[connection.vendor]
    assert 0 < per_task <= most_per_task, nine - eight
    assert per_batch <= most_per_batch, eight
