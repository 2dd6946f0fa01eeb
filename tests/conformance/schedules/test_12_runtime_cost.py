"""Many schedules created at run time cost an idle worker nothing, and are dispatched in batches."""

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from django_mqlite import enqueue
from django_mqlite.http.metrics import DatabaseCollector
from django_mqlite.models import Message
from django_mqlite.monitoring.health import health
from django_mqlite.schedules import runtime_ticks
from django_mqlite.schedules.dispatcher import Dispatcher
from django_mqlite.worker.upkeep.reaper import Reaper
from tests.conformance.delivery.test_2_cost import steps_of
from tests.support.engines import execute
from tests.support.schedulable import fill, ticks
from tests.support.steps import run_handler

pytestmark = pytest.mark.rule("12.13")

ROWS_READ = """
    SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class
     WHERE relname LIKE 'mqlite_meta%'
"""


@pytest.fixture(autouse=True)
def _project(settings, queue, clock, monkeypatch):
    monkeypatch.setattr("django_mqlite.handlers.periodic._declared", {})
    settings.MQLITE = {"SCHEDULES": {"declared": {"every": "1d", "queue": "jobs"}}}


def cost_of(act) -> tuple[int, int]:
    """Return the statements, and SQLite's steps or the rows of mqlite_meta that PostgreSQL read."""
    with CaptureQueriesContext(connection) as captured:
        act()
    if connection.vendor == "sqlite":
        return len(captured), steps_of(act)
    ((before,),) = execute(connection, ROWS_READ)
    act()
    return len(captured), int(execute(connection, ROWS_READ)[0][0] - before)


@pytest.mark.not_on_libsql("counts SQLite's steps")
@pytest.mark.usefixtures("new_tables")
def test_periodic_work_costs_the_same_with_10_and_10_000_schedules():
    activities = {
        # The first poll also runs what later ones run at intervals.
        "reaper": lambda: Reaper("default", Dispatcher.of_project("default")).poll(),
        "health": lambda: health("default"),
        "metrics": lambda: list(DatabaseCollector("default").collect()),
    }
    fill(10)
    activities["reaper"]()
    few = {name: cost_of(act) for name, act in activities.items()}

    fill(9_990, first=10_010)

    for name, act in activities.items():
        statements, work = cost_of(act)
        assert statements == few[name][0], name
        assert work <= few[name][1] * 1.1, name


def test_tick_costs_five_statements(clock, monkeypatch):
    monkeypatch.setattr(runtime_ticks, "BATCH_SECONDS", 60)
    dispatcher, counts = Dispatcher.of_project("default"), []

    for first in (10_000, 10_001, 10_002):  # the first batch fills caches
        fill(1, first=first)
        clock.advance(3_600)
        with CaptureQueriesContext(connection) as captured:
            dispatcher.dispatch_created(clock.now_ms())
        counts.append(len(captured))

    assert (len(ticks()), counts[2] - counts[1]) == (6, 5)


@pytest.mark.parametrize(("seconds", "batch"), [(60, runtime_ticks.BATCH), (-1, 1)])
def test_poll_dispatches_one_batch_and_pauses(clock, monkeypatch, seconds, batch):
    monkeypatch.setattr(runtime_ticks, "BATCH_SECONDS", seconds)
    fill(2 * batch + 1)
    reaper = Reaper("default", Dispatcher.of_project("default"))
    clock.advance(3_600)

    counts = [(reaper.poll() > 0, Message.objects.count()) for _ in range(3)]

    assert counts == [(True, batch), (True, 2 * batch), (True, 2 * batch + 1)]


@pytest.mark.django_db(transaction=True)
def test_burst_claims_between_batches_and_dispatches_them_all(clock, make_queue, monkeypatch):
    monkeypatch.setattr(runtime_ticks, "BATCH", 2)
    make_queue("other")
    fill(20)
    enqueue("other", None)
    clock.advance(3_600)
    dispatched_before = []

    def handle(message):
        dispatched_before.append(Message.objects.filter(queue="jobs").count())

    run_handler(handle, queues=("other",))

    assert dispatched_before[0] < 20
    assert len(set(ticks())) == Message.objects.count() == 20
