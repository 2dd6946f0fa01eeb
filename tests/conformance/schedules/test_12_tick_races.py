"""A tick is decided under the lock, whatever has happened since it was first read."""

from dataclasses import replace
from functools import partial

import pytest

from django_mqlite import enqueue
from django_mqlite.models import Message, Schedule
from django_mqlite.recurrence import read_schedule
from django_mqlite.schedules import ticks as ticks_module
from django_mqlite.schedules.dispatcher import Dispatcher
from django_mqlite.schedules.records import stored_schedules
from django_mqlite.schedules.ticks import dispatch_due
from django_mqlite.timing import now_ms
from tests.support.schedulable import dispatch, overwrite, ticks

pytestmark = pytest.mark.rule("12.2")

MINUTELY = {"every": 60, "queue": "jobs", "catch_up": "all"}


def schedule(**options):
    return read_schedule("s", MINUTELY | options, "S", timezone="UTC")


def start_process(**schedules):
    dispatcher = Dispatcher("default", schedules)
    dispatcher.poll()
    return dispatcher


def record():
    return stored_schedules("default").records.get("s")


@pytest.fixture
def dispatcher(settings, queue, clock):
    """A dispatcher whose first tick is due."""
    settings.MQLITE = {"SCHEDULES": {"s": MINUTELY}}
    dispatcher = start_process(s=schedule())
    clock.advance(60)
    return dispatcher


@pytest.fixture
def before_lock(monkeypatch):
    """A list of functions, one of which runs before each transaction of a tick."""
    pending, begin = [], ticks_module.impatient_transaction

    def interleave(using):
        if pending:
            pending.pop(0)()
        return begin(using)

    monkeypatch.setattr(ticks_module, "impatient_transaction", interleave)
    yield pending
    assert not pending


CHANGES = {
    "pause": lambda: Schedule.objects.pause("s"),
    "shorter period": lambda: start_process(s=schedule(every=30)),
    "longer period": lambda: start_process(s=schedule(every=90)),
    "removal": start_process,
    "damage": partial(overwrite, "schedule:s", "{"),
}


@pytest.mark.parametrize("change", CHANGES)
def test_change_before_the_lock_stops_the_tick(dispatcher, before_lock, clock, change):
    changed = []

    def change_and_stall():
        CHANGES[change]()
        changed.append(record())
        clock.advance(60)

    before_lock.append(change_and_stall)

    assert dispatcher.poll() == 0
    assert dispatcher.poll() == (60 if change == "pause" else None)
    assert (ticks(), [record()]) == ([], changed)


def test_tick_of_a_faster_dispatcher_is_not_repeated(dispatcher, before_lock):
    before_lock.append(dispatch)

    assert dispatcher.poll() == 60
    assert ticks() == ["s@01:00"]
    assert record().last_id == Message.objects.get().pk


@pytest.mark.rule("12.9")
def test_dispatcher_with_a_slow_clock_keeps_the_position(dispatcher, before_lock, clock):
    def dispatch_with_a_fast_clock():
        clock.advance(120)
        dispatch()
        clock.advance(-120)

    before_lock.append(dispatch_with_a_fast_clock)

    dispatcher.poll()
    clock.advance(180)
    dispatcher.poll()

    assert ticks() == ["s@01:00", "s@02:00", "s@03:00", "s@04:00"]


def test_tick_that_becomes_due_before_the_lock_is_enqueued(dispatcher, before_lock, clock):
    before_lock.append(partial(clock.advance, 70))

    assert dispatcher.poll() == 50
    assert ticks() == ["s@01:00", "s@02:00"]
    assert (record().last_tick, record().last_at) == (now_ms() - 10_000, now_ms())


def test_run_now_before_the_lock_counts_as_an_overlap(dispatcher, before_lock):
    before_lock.append(lambda: Schedule.objects.run_now("s"))

    dispatch_due("default", schedule(overlap="skip"))

    assert (Message.objects.count(), record().skipped_tick) == (1, now_ms())


@pytest.mark.parametrize("change", ["pause", "removal"])
def test_error_of_a_tick_does_not_undo_a_change(dispatcher, before_lock, change):
    before_lock += [lambda: None, CHANGES[change]]

    assert dispatch_due("default", schedule(queue="missing")) == now_ms() + 60_000
    assert record().paused if change == "pause" else record() is None


@pytest.mark.parametrize("is_changed", [False, True])
def test_call_with_effects_runs_only_for_an_unchanged_record(
    dispatcher, before_lock, monkeypatch, is_changed
):
    """On PostgreSQL, a record can also change after the transaction has read it."""
    calls, parse = [], ticks_module.parse_record

    def call(using, properties, key_suffix):
        calls.append(properties)
        return enqueue("jobs", None)

    def pause_and_parse(text):
        Schedule.objects.pause("s")
        return parse(text)

    if is_changed:
        before_lock.append(
            lambda: monkeypatch.setattr(ticks_module, "parse_record", pause_and_parse)
        )

    due = dispatch_due("default", replace(schedule(), task="task", enqueue_call=call))

    assert (len(calls), due - now_ms()) == ((0, 0) if is_changed else (1, 60_000))


@pytest.mark.rule("12.9")
@pytest.mark.parametrize("declared", [{}, {"s": schedule(every=3_600)}], ids=["alone", "declared"])
def test_early_due_row_keeps_the_position_of_a_created_schedule(queue, clock, declared):
    Schedule.objects.create_schedule("s", **MINUTELY)
    clock.advance(120)
    dispatch()
    clock.advance(-90)
    overwrite(f"runtime-due:{now_ms():015d}:s", "")

    assert Dispatcher("default", declared).dispatch_created(now_ms())
    clock.advance(150)
    dispatch()

    assert ticks() == ["s@01:00", "s@02:00", "s@03:00"]


@pytest.mark.parametrize("change", ["pause", "delete_schedule"])
def test_due_row_does_not_run_a_stopped_schedule(queue, clock, change):
    Schedule.objects.create_schedule("s", **MINUTELY)
    clock.advance(60)
    getattr(Schedule.objects, change)("s")
    overwrite(f"runtime-due:{now_ms():015d}:s", "")

    dispatch()

    assert ticks() == []
