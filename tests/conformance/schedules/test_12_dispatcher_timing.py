"""The moments at which a dispatcher checks and retries, and the sizes of its batches."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from django.db import OperationalError, connection

from django_mqlite.exceptions import HandlersNotImported
from django_mqlite.handlers.known_tasks import CallSkipped
from django_mqlite.models import Schedule
from django_mqlite.queue.workers import register, registered_workers
from django_mqlite.recurrence import read_schedule
from django_mqlite.schedules import dispatcher as dispatcher_module
from django_mqlite.schedules import runtime_ticks
from django_mqlite.schedules import ticks as ticks_module
from django_mqlite.schedules.dispatcher import Dispatcher
from django_mqlite.schedules.records import ScheduleLocked, stored_schedules
from django_mqlite.timing import now_ms
from django_mqlite.transactions import TransactionConflict
from django_mqlite.utils.engines import engine_of
from django_mqlite.worker.options import WorkerOptions
from django_mqlite.worker.upkeep.registry import WorkerEntry
from tests.support.schedulable import dispatch, runtime_keys, ticks

MINUTELY = {"every": 60, "queue": "jobs", "catch_up": "all"}
LOCKED = TransactionConflict("deadlock detected")


@pytest.fixture(autouse=True)
def _one_clock(monkeypatch, queue, clock):
    started = now_ms()
    time = SimpleNamespace(monotonic=lambda: (now_ms() - started) / 1000)
    for module in (dispatcher_module, runtime_ticks):
        monkeypatch.setattr(module, "time", time)


@pytest.fixture
def enqueueing(monkeypatch):
    """A mock that is called before the message of each tick is stored."""
    mock, enqueue = Mock(), ticks_module._enqueue

    def call_and_enqueue(*arguments, **options):
        mock()
        return enqueue(*arguments, **options)

    monkeypatch.setattr(ticks_module, "_enqueue", call_and_enqueue)
    return mock


def start(*names, **options):
    schedules = {n: read_schedule(n, MINUTELY | options, "S", timezone="UTC") for n in names}
    dispatcher = Dispatcher("default", schedules)
    dispatcher.poll()
    return dispatcher


def records():
    return stored_schedules("default").records


def register_this_process():
    WorkerEntry(WorkerOptions(using="default", queues=("jobs",), threads=1)).refresh(in_flight=0)


def test_locked_schedules_are_retried_a_second_apart(clock, enqueueing):
    dispatcher = start("a", "b")
    clock.advance(60)
    enqueueing.side_effect = [LOCKED, LOCKED, None, None]
    polls = []

    for seconds in (0, 0.5, 0.5, 1):
        clock.advance(seconds)
        polls.append((dispatcher.poll(), len(ticks())))

    assert polls == [(1, 0), (0.5, 0), (1, 1), (58, 2)]


def test_locked_schedule_is_logged_at_the_second_attempt_of_a_tick(clock, enqueueing, caplog):
    dispatcher = start("s")
    enqueueing.side_effect = [*[LOCKED] * 3, None] * 2
    warnings = []

    for seconds in (60, 1, 1, 1) * 2:
        clock.advance(seconds)
        dispatcher.poll()
        warnings.append(caplog.text.count("a tick is postponed"))

    assert warnings == [0, 1, 1, 1, 1, 2, 2, 2]
    assert ticks() == ["s@01:00", "s@02:00"]


@pytest.mark.django_db(transaction=True)
def test_locked_created_schedule_is_retried_each_second_and_logged_once(clock, enqueueing, caplog):
    Schedule.objects.create_schedule("s", **MINUTELY)
    enqueueing.side_effect = [LOCKED, LOCKED, None]
    attempts = []

    for seconds in (60, 0.999, 0.001, 1):
        clock.advance(seconds)
        dispatch()
        attempts.append(enqueueing.call_count)
        assert caplog.text.count("a tick is postponed") == 1

    assert (attempts, ticks()) == ([1, 1, 2, 3], ["s@01:00"])


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("is_created", [False, True], ids=["declared", "created"])
def test_failing_tick_is_retried_each_minute_and_logged_once(clock, enqueueing, caplog, is_created):
    dispatcher = start() if is_created else start("s")
    if is_created:
        Schedule.objects.create_schedule("s", **MINUTELY)
    enqueueing.side_effect = ValueError("x" * 600)
    attempts = []

    for seconds in (60, 59.999, 0.001):
        clock.advance(seconds)
        dispatcher.dispatch_all()
        attempts.append(enqueueing.call_count)
    enqueueing.side_effect = None
    clock.advance(60)
    dispatcher.dispatch_all()

    assert attempts == [1, 1, 2]
    assert [len(logged.args[1]) for logged in caplog.records] == [500]
    assert ticks() == ["s@01:00", "s@02:00", "s@03:00"]
    assert "runtime-failing:s" not in runtime_keys()


def test_locked_batch_ends_the_dispatch(clock, monkeypatch):
    Schedule.objects.create_schedule("s", **MINUTELY)
    clock.advance(60)
    monkeypatch.setattr(runtime_ticks, "impatient_transaction", Mock(side_effect=[ScheduleLocked]))

    dispatch()

    assert ticks() == []


def test_error_that_ends_the_transaction_fails_the_batch(clock, enqueueing, monkeypatch):
    Schedule.objects.create_schedule("s", **MINUTELY)
    clock.advance(60)
    enqueueing.side_effect = OperationalError("database or disk is full")
    monkeypatch.setattr(runtime_ticks, "can_commit", lambda using: False)

    with pytest.raises(OperationalError, match="disk is full"):
        dispatch()


@pytest.mark.parametrize(("seconds", "sizes"), [(0, [20, 21]), (0.025, [3, 4]), (0.06, [1, 2])])
def test_batch_is_limited_by_size_and_time(clock, enqueueing, seconds, sizes):
    for number in range(sizes[-1]):
        Schedule.objects.create_schedule(f"s{number}", **MINUTELY)
    clock.advance(60)
    enqueueing.side_effect = lambda: clock.advance(seconds)
    dispatcher = start()

    assert not dispatcher.dispatch_created(now_ms() - 1)
    for size in sizes:
        assert dispatcher.dispatch_created(now_ms())
        assert len(ticks()) == size
    assert not dispatcher.dispatch_created(now_ms() + 60_000)


@pytest.mark.parametrize(("is_short", "first_batch"), [(True, 10), (False, 11)])
def test_short_transactions_catch_up_in_batches(clock, monkeypatch, is_short, first_batch):
    engine = engine_of(connection)._replace(has_short_transactions=is_short)
    monkeypatch.setattr(ticks_module, "engine_of", lambda _: engine)
    dispatcher = start("s")
    clock.advance(11 * 60)

    dispatcher.poll()
    assert len(ticks()) == first_batch
    dispatcher.poll()

    assert ticks() == [f"s@{minute:02}:00" for minute in range(1, 12)]


def test_schedules_are_taken_back_after_two_checks_five_seconds_apart(clock):
    register_this_process()
    dispatcher = start("own")

    for is_replaced in (True, True, False, True):
        if is_replaced:
            start("other")
        for seconds in (4, 1, 4, 1):
            assert list(records()) == ["other" if is_replaced else "own"]
            clock.advance(seconds)
            dispatcher.poll()
        assert list(records()) == ["own"]


def test_unregistered_process_takes_no_schedule_back(clock):
    dispatcher = start("own")
    start("other")

    for _ in range(3):
        clock.advance(5)
        dispatcher.poll()

    assert list(records()) == ["other"]


@pytest.mark.parametrize(("silence", "decider"), [(40, "other"), (40.001, "own")])
def test_newer_worker_decides_until_it_is_silent_for_40_seconds(clock, caplog, silence, decider):
    register_this_process()
    dispatcher = start("own")
    start("other")
    (own,) = registered_workers("default")
    register("default", replace(own, worker="w", host="h", boot_id="b", started_at=now_ms() + 1))

    for seconds, warnings in ((5, 0), (5, 1), (silence - 10, 1)):
        clock.advance(seconds)
        dispatcher.poll()
        assert caplog.text.count("w decides") == warnings

    assert list(records()) == [decider]


def test_project_that_cannot_be_imported_keeps_its_other_schedules(settings, monkeypatch, caplog):
    start("periodic")
    settings.MQLITE = {"SCHEDULES": {"s": MINUTELY}}
    monkeypatch.setattr(dispatcher_module, "all_schedules", Mock(side_effect=HandlersNotImported))

    dispatch()

    assert sorted(records()) == ["periodic", "s"]
    assert "@periodic are not dispatched" in caplog.text


def test_declined_call_is_skipped_without_an_error(settings, clock, enqueueing):
    settings.MQLITE = {"SCHEDULES": {"s": MINUTELY}}
    dispatcher = start("s")
    clock.advance(60)
    enqueueing.side_effect = CallSkipped

    assert dispatcher.poll() == 60
    assert Schedule.objects.run_now("s") is None
    assert (records()["s"].skipped_tick, records()["s"].error) == (now_ms(), "")


def test_poll_in_the_same_millisecond_reads_nothing(django_assert_num_queries):
    dispatcher = start("s")

    with django_assert_num_queries(0):
        dispatcher.poll()
