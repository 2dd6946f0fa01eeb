"""The deadline of a delivery covers the project's code, and nothing else."""

import pickle
import time

import pytest

from django_mqlite.queue.delivery.state import Delivery
from django_mqlite.testing import FakeClock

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

    assert (delivery.timer.elapsed_ms, delivery.deadline) == (900, clock.ms + 31_000)


def test_waits_move_the_deadline_and_use_no_time(delivery, clock):
    clock.advance(0.7)

    delivery.exclude_wait(0.3)
    with delivery.querying():
        clock.advance(60)

    assert (delivery.timer.elapsed_ms, delivery.deadline) == (400, clock.ms + 600)


@pytest.mark.parametrize("restart", [Delivery.restart_timeout, lambda d: d.start(1_000)])
def test_restart_forgets_earlier_waits(delivery, clock, restart):
    with delivery.querying():
        clock.advance(60)

    restart(delivery)

    assert (delivery.timer.elapsed_ms, delivery.deadline) == (0, clock.ms + 1_000)


def test_wait_for_the_settle_is_not_timed(delivery, clock):
    delivery.end()

    clock.advance(3_600)

    assert (delivery.timer.is_overdue, delivery.deadline) == (False, None)


def test_wait_for_the_database_is_not_timed(delivery, clock):
    clock.advance(0.4)

    with delivery.querying(), delivery.querying():
        clock.advance(60)
        assert (delivery.timer.is_overdue, delivery.deadline) == (False, None)

    assert delivery.deadline == clock.ms + 600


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
