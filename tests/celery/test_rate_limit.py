"""A task's rate_limit, with a clock that drain() moves."""

import logging
from itertools import pairwise

import pytest

from django_mqlite.models import DeadLetter, Message
from django_mqlite.testing import drain

HOUR = 3_600_000


@pytest.fixture
def starts():
    """The milliseconds after which the task has started."""
    return []


@pytest.fixture
def backlog(task, clock, starts):
    begun = clock.ms

    @task
    def limited():
        starts.append(clock.ms - begun)

    def send(limit, count):
        limited.rate_limit = limit
        return [limited.delay() for _ in range(count)]

    return send


@pytest.mark.parametrize(("limit", "interval"), [("1/h", HOUR), ("6/m", 10_000), (2, 500)])
def test_backlog_starts_at_the_rate(backlog, starts, limit, interval):
    backlog(limit, 5)

    drain()

    assert starts == [number * interval for number in range(5)]


def test_backlog_wakes_each_message_once(backlog):
    backlog("1/s", 10)

    assert len(drain()) == 1 + 2 * 9


def test_fast_rate_allows_a_burst_of_a_tenth_of_a_second(backlog, starts):
    backlog("100/s", 20)

    drain()

    assert starts == [0] * 11 + list(range(110, 200, 10))


def test_downtime_saves_no_tokens(backlog, starts, clock):
    backlog("1/s", 4)
    drain(retries=False)

    clock.advance(60)
    drain()

    assert starts == [0, 60_000, 61_000, 62_000]


def test_late_start_delays_the_next_ones_without_losing_their_place(backlog, starts, clock):
    backlog("1/s", 4)
    drain(retries=False)

    clock.advance(1.3)
    drain()

    assert starts == [0, 1_300, 2_300, 3_300]


def test_raised_limit_applies_at_once_to_new_tasks_and_in_an_hour_to_all(backlog, starts, clock):
    backlog("1/h", 4)
    drain(retries=False)

    clock.advance(10)
    backlog("1/s", 2)
    drain()

    assert starts == [0, 10_000, 11_000, HOUR, HOUR + 1_000, HOUR + 2_000]


def test_lowered_limit_applies_to_the_backlog(backlog, starts):
    backlog("1/s", 4)
    drain(retries=False)

    backlog("1/m", 0)
    drain()

    assert len(starts) == 4
    assert min(later - earlier for earlier, later in pairwise(starts)) == 60_000


def test_postponements_count_towards_no_limit_and_are_no_failures(backlog, clock, caplog):
    caplog.set_level(logging.INFO, logger="django_mqlite")
    *_, last = backlog("1/h", 4)

    for _ in range(3):
        drain(retries=False)
        clock.advance(3600)

    message = Message.objects.get(correlation_id=last.id)
    assert (message.delivery_count, message.uncounted_retries, last.state) == (0, 1, "PENDING")
    assert {record.levelname for record in caplog.records} == {"INFO"}
    assert "the task's rate_limit is 1/h" in caplog.text


def test_setting_disables_rate_limits(app, backlog, starts):
    app.conf.worker_disable_rate_limits = True
    backlog("1/h", 2)

    drain()

    assert starts == [0, 0]


def test_invalid_limit_makes_a_dead_letter_that_names_the_value(backlog, starts):
    backlog("10/day", 1)

    drain()

    assert "'10/day' is not a valid rate_limit" in DeadLetter.objects.get().dead_letter_description
    assert starts == []
