"""The deadline and the interruptions of a delivery cover the project's code, and nothing else."""

import asyncio
import pickle
import time
from contextlib import closing

import pytest

from django_mqlite.queue.delivery.state import Delivery, SoftLimit, Summary
from django_mqlite.testing import FakeClock
from django_mqlite.timing import monotonic_ms

pytestmark = pytest.mark.rule("14.1")


@pytest.fixture
def clock():
    with FakeClock() as clock:
        yield clock


@pytest.fixture
def delivery(clock):
    delivery = Delivery("token")
    clock.advance(60)
    delivery.start(1_000)
    return delivery


def test_timeout_counts_from_the_start_of_the_code(delivery, clock):
    clock.advance(1)
    assert not delivery.timer.is_overdue

    clock.advance(0.001)
    assert delivery.timer.is_overdue


def test_code_after_the_handler_has_its_own_deadline(delivery, clock):
    clock.advance(0.9)
    delivery.finish()

    clock.advance(31)
    assert not delivery.timer.is_overdue
    clock.advance(0.001)
    assert delivery.timer.is_overdue


def test_elapsed_time_survives_the_end_of_the_handler(delivery, clock):
    clock.advance(0.9)

    delivery.finish()

    assert (delivery.timer.elapsed_ms, delivery.deadline) == (900, monotonic_ms() + 31_000)


def test_waits_move_the_deadline_and_use_no_time(delivery, clock):
    clock.advance(0.7)

    delivery.exclude_wait(0.3)
    with delivery.querying():
        clock.advance(60)

    assert (delivery.timer.elapsed_ms, delivery.deadline) == (400, monotonic_ms() + 600)


@pytest.mark.parametrize("restart", [Delivery.restart_timeout, lambda d: d.start(1_000)])
def test_restart_forgets_earlier_waits(delivery, clock, restart):
    with delivery.querying():
        clock.advance(60)

    restart(delivery)

    assert (delivery.timer.elapsed_ms, delivery.deadline) == (0, monotonic_ms() + 1_000)


def test_wait_for_the_settle_is_not_timed(delivery, clock):
    delivery.end()

    clock.advance(3_600)

    assert (delivery.timer.is_overdue, delivery.deadline) == (False, None)


def test_wait_for_the_database_is_not_timed(delivery, clock):
    clock.advance(0.4)

    with delivery.querying(), delivery.querying():
        clock.advance(60)
        assert (delivery.timer.is_overdue, delivery.deadline) == (False, None)

    assert delivery.deadline == monotonic_ms() + 600


def test_loop_of_quick_queries_times_out(delivery, clock):
    for _ in range(101):
        with delivery.querying():
            clock.advance(0.01)

    assert delivery.timer.is_overdue


def test_setting_the_system_clock_does_not_end_a_timeout(monkeypatch):
    delivery, tomorrow = Delivery(), time.time_ns() + 86_400 * 10**9
    delivery.start(3_600_000)

    monkeypatch.setattr(time, "time_ns", lambda: tomorrow)

    assert not delivery.timer.is_overdue


def test_pickled_delivery_keeps_its_token(delivery):
    assert pickle.loads(pickle.dumps(delivery)).token == delivery.token


@pytest.mark.parametrize(("waited_ms", "elapsed_ms"), [(99, 99), (100, 0)])
def test_query_is_untimed_from_a_tenth_of_a_second(delivery, clock, waited_ms, elapsed_ms):
    with delivery.querying():
        clock.advance(waited_ms / 1_000)

    assert delivery.timer.elapsed_ms == elapsed_ms


def test_wait_inside_a_query_is_excluded_once(delivery, clock):
    with delivery.querying():
        clock.advance(5)
        delivery.exclude_wait(5)

    assert delivery.deadline == monotonic_ms() + 1_000


@pytest.mark.parametrize(
    "step",
    [Delivery.finish, lambda d: d.start(9_000), lambda d: d.exclude_wait(60)],
    ids=["finish", "start", "wait"],
)
def test_expired_timeout_stays_expired(delivery, clock, step):
    clock.advance(2)

    step(delivery)

    assert delivery.timer.is_overdue
    assert str(delivery.timer.error()).endswith(", 1 s")


def test_settled_delivery_is_no_longer_timed(delivery, clock):
    delivery.mark_settled()
    clock.advance(2)
    delivery.finish()

    assert (delivery.is_settled, delivery.deadline, delivery.timer.elapsed_ms) == (True, None, 0)
    assert not delivery.ending.is_suspended


def test_each_change_of_the_deadline_is_reported(delivery, clock):
    left = []
    delivery.watch_deadline(lambda d: left.append(d.deadline and d.deadline - monotonic_ms()))

    delivery.start(2_000)
    with delivery.querying(), delivery.querying():
        pass
    delivery.exclude_wait(1)
    delivery.restart_timeout()
    delivery.finish()
    delivery.mark_settled()

    assert left == [2_000, None, 2_000, 3_000, 2_000, 32_000, None]


@pytest.mark.parametrize("soft_limit", [None, SoftLimit(5, KeyError)])
def test_delivery_without_a_timeout_is_watched_only_for_a_soft_limit(soft_limit):
    delivery, watched = Delivery(), []
    delivery.watch_deadline(watched.append)
    assert not delivery.timer.raises_at_timeout
    delivery.timer.raise_at_limits(soft_limit)

    delivery.start(None)

    assert delivery.timer.raises_at_timeout
    assert watched == ([delivery] if soft_limit else [])


def test_interruption_is_raised_once_and_only_in_the_code_of_its_thread(delivery):
    delivery.code.request_interruption(KeyError, is_final=True)
    delivery.raise_interruption()
    delivery.code.use_this_thread()
    with delivery.querying():
        delivery.raise_interruption()
    assert not delivery.code.is_disturbed

    with pytest.raises(KeyError):
        delivery.raise_interruption()

    delivery.raise_interruption()
    assert delivery.code.is_disturbed


@pytest.mark.parametrize("step", [Delivery.finish, Delivery.end, Delivery.restart_timeout])
def test_interruption_does_not_hit_later_code(delivery, step):
    delivery.code.use_this_thread()
    delivery.code.request_interruption(KeyError, is_final=True)

    step(delivery)
    delivery.raise_interruption()

    assert not delivery.code.is_disturbed


def test_no_interruption_follows_a_final_one(delivery):
    assert delivery.code.request_interruption(KeyError, is_final=False)
    assert delivery.code.request_interruption(SystemExit, is_final=True)
    assert not delivery.code.request_interruption(KeyError, is_final=False)
    assert delivery.code.take_interruption() is SystemExit


def test_lost_lease_disturbs_only_code_that_has_seen_it(delivery):
    assert not delivery.reveal_loss()
    delivery.claim.lose()
    assert (delivery.code.is_disturbed, delivery.claim.is_loss_logged) == (False, False)

    assert delivery.reveal_loss()

    assert delivery.code.is_disturbed


@pytest.mark.parametrize(
    ("step", "changes"),
    [
        (lambda d: None, {}),
        (lambda d: d.claim.lose(is_logged=True), {"is_loss_logged": True}),
        (lambda d: d.mark_settled(suspended=True), {"is_suspended": True}),
        (lambda d: d.ending.blame_shutdown("why"), {"shutdown_reason": "why"}),
        (lambda d: d.ending.postpone(0), {"postponed_ms": 0}),
        (lambda d: d.ending.mark_retried(""), {"retry_cause": ""}),
        (lambda d: d.progress.record(0.5, "half"), {"unwritten_progress": (0.5, "half")}),
        (lambda d: d.progress.mark_written(d.progress.record(0.5, "half")), {}),
    ],
)
def test_main_process_learns_how_a_childs_delivery_ended(delivery, step, changes):
    in_child = Delivery.of(pickle.loads(pickle.dumps(delivery.claim)))
    step(in_child)

    delivery.apply(pickle.loads(pickle.dumps(in_child.summary())))

    assert in_child.token == "token"
    assert delivery.summary() == Summary(False, False, None, None, None)._replace(**changes)


@pytest.mark.parametrize("is_paused", [False, True])
def test_main_process_follows_the_deadline_of_a_child_beyond_its_end(clock, is_paused):
    delivery = Delivery()
    delivery.timer.copy_deadline(monotonic_ms() + 1_500, 1_500)
    assert str(delivery.timer.error()).endswith(", 1.5 s")
    if is_paused:
        delivery.timer.copy_deadline(None, 1_500)

    clock.advance(2)
    delivery.end(keeps_deadline=True)

    assert (delivery.has_ended, delivery.timer.is_overdue) == (True, not is_paused)


def test_new_delivery_has_used_no_time_and_no_limit():
    delivery = Delivery()

    assert (delivery.timer.elapsed_ms, delivery.claim.queued_ms) == (0, 0)
    assert not delivery.claim.in_flight_limited


def test_coroutine_is_known_until_the_delivery_ends(delivery):
    with closing(asyncio.sleep(0)) as coroutine:
        delivery.code.use_coroutine(coroutine)
        assert delivery.code.coroutine is coroutine

        delivery.end()

    assert delivery.code.coroutine is None
