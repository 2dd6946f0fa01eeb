"""The Python calls of a delivery. A change that adds some has to raise these numbers on purpose."""

import pytest
from django.db import connection

from django_mqlite import task
from django_mqlite.worker.options import WorkerOptions
from django_mqlite.worker.upkeep.registry import WorkerEntry
from tests.support.python_calls import count_calls
from tests.support.stepped_worker import make_worker  # noqa: F401

pytestmark = pytest.mark.django_db(transaction=True)

MOST_CALLS = {"sqlite": (119, 229), "postgresql": (110, 175)}
"""The calls of the package's functions for each task, and for each transaction of the worker."""


@task
def do_nothing(number):
    pass


def calls_of_a_step(make_worker, threads):  # noqa: F811
    """Count the calls that run a batch of tasks, settle it, and claim the next one."""
    for number in range(4 * threads):
        do_nothing.enqueue(number)
    entry = WorkerEntry(WorkerOptions(using="default", queues=("default",)))
    worker = make_worker("default", threads=threads, entry=entry)
    worker.step()
    with count_calls() as calls:
        worker.step()
    while worker.pool.is_busy:
        worker.step()
    return calls


def test_delivery_makes_few_python_calls(make_worker, make_queue):  # noqa: F811
    make_queue("default")

    eight, nine = (calls_of_a_step(make_worker, threads) for threads in (8, 9))

    per_task = (nine - eight).total()
    per_batch = eight.total() - 8 * per_task
    most_per_task, most_per_batch = MOST_CALLS[connection.vendor]
    assert 0 < per_task <= most_per_task, nine - eight
    assert per_batch <= most_per_batch, eight
