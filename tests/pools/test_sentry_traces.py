"""Each attempt has its own trace in Sentry, and so its own sampling decision."""

import re
from collections import Counter

import pytest
from django.core.management import call_command

from django_mqlite.models import Schedule
from tests.celery.workers.project import notes
from tests.support.waiting import wait_until
from tests.support.workers import ALIAS

from . import traced
from .conftest import pools

SETTINGS = {"DJANGO_SETTINGS_MODULE": "tests.pools.traced_settings"}
DRAIN = """
import sentry_sdk
from django_mqlite.testing import drain
from tests.pools.traced import note_trace, retried

with sentry_sdk.start_span(name="request"):
    note_trace("caller")
    retried.enqueue()
    drain("default", raise_errors=False)
    note_trace("caller")
note_trace("caller")
"""


@pytest.fixture(autouse=True)
def _workflow_tables(database):
    call_command("migrate", "mqlite_workflows", database=ALIAS, verbosity=0)


def spans():
    """Return the kind, trace id, span id and sampling decision of each note."""
    return [re.split("[ -]", note) for note in notes()]


@pools("threads", rarely=["children", "processes", "celery prefork"])
def test_each_attempt_is_traced_and_sampled_separately(pool):
    for _ in range(8):
        for task in (traced.retried, traced.coroutine, traced.flow):
            task.enqueue()
        traced.traced_in_celery.delay("celery")
    Schedule.objects.create_schedule("tick", every=1, task="traced_in_celery", args=["tick"])
    expected = Counter({"task": 16, "async": 8, "workflow": 8, "celery": 8, "tick": 2, "beat": 2})

    worker = pool.start("--queues=default,celery", **SETTINGS)
    wait_until(lambda: Counter(kind for kind, *_ in spans()) >= expected, "every attempt")
    worker.stop()

    uses = Counter(trace for _, trace, *_ in spans())
    assert {kind for kind, trace, *_ in spans() if uses[trace] > 1} == set()
    sampled = {trace for _, trace, _, decision in spans() if decision == "1"}
    assert 0 < len(sampled) < len(uses)  # fails by chance once in 2**43 runs
    assert {*re.findall(r"sent (\w+)", worker.output)} & uses.keys() == sampled


def test_drain_keeps_the_trace_of_its_caller(database):
    process = database.run("shell", "-c", DRAIN, **SETTINGS)

    assert process.ended_well()
    before, first, second, after, outside = (trace for _, trace, *_ in spans())
    assert before == after == outside
    assert len({before, first, second}) == 3
