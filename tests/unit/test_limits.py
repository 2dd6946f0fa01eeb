"""Rates, their sliding periods, and the room that limits leave."""

import random
from bisect import bisect_left
from datetime import timedelta

import pytest

from django_mqlite.limits import QueueLimits, Quota, Rate, Rates
from django_mqlite.limits.quota import slices_of_bucket, stored_history
from django_mqlite.limits.rates import read_rate, read_rates, stored_rates

MINUTE = 60_000
SHAPE = 'such as "100/min"'


def rate(count, period_ms):
    return Rate(count=count, period_ms=period_ms)


def unused(*rates, at=0):
    return Quota(read_rates(rates, "rate"), at=at)


@pytest.mark.parametrize(
    ("value", "count", "period_ms", "text"),
    [
        ("100/min", 100, MINUTE, "100/min"),
        ("10/s", 10, 1_000, "10/s"),
        ("1000/h", 1_000, 60 * MINUTE, "1000/h"),
        ("5/d", 5, 24 * 60 * MINUTE, "5/d"),
        ("1/30s", 1, 30_000, "1/30s"),
        (" 3 / 1.5 s ", 3, 1_500, "3/1.5s"),
        ("2/minute", 2, MINUTE, "2/min"),
        ("2/m", 2, MINUTE, "2/min"),
        ("60/60s", 60, MINUTE, "60/min"),
        ("100 per minute", 100, MINUTE, "100/min"),
        ("5 per 2 hours", 5, 120 * MINUTE, "5/2h"),
        ("1/500ms", 1, 500, "1/0.5s"),
        ("0.5/s", 1, 2_000, "1/2s"),
        ("1.5/s", 1, 667, "1/0.667s"),
        ("100.0/min", 100, MINUTE, "100/min"),
        (("100", "60"), 100, MINUTE, "100/min"),
        ((100, 60), 100, MINUTE, "100/min"),
        ([7, timedelta(hours=2)], 7, 120 * MINUTE, "7/2h"),
        ((1, 0.001), 1, 1, "1/0.001s"),
    ],
    ids=str,
)
@pytest.mark.rule("17.1")
def test_rate_is_read_and_written_in_one_form(value, count, period_ms, text):
    read = read_rate(value, "rate")

    assert read == rate(count, period_ms)
    assert str(read) == text
    assert read_rate(text, "rate") == read


@pytest.mark.parametrize(
    ("value", "error"),
    [
        *((value, SHAPE) for value in ("", "100", "/min", "x/min", "-1/s", "1/year", "1" * 99)),
        *((value, SHAPE) for value in ("1,5/s", "1/30", "1/s/s", "1/-5s", "\uff11/s")),
        *((value, SHAPE) for value in (100, None, (1,), (1, 2, 3), ("x", 2), (True, 2))),
        *((value, "1 to 1,000,000 in") for value in ("0/s", "2000000/s", "1/0s", (0, 1))),
        *((value, "366 days") for value in ("1/367d", (1, timedelta(days=367)))),
        *((value, "the period of rate") for value in ((1, 0), (1, -1), (1, "min"), (1, None))),
    ],
    ids=repr,
)
@pytest.mark.rule("17.1")
def test_invalid_rate_is_refused_with_the_valid_shape(value, error):
    with pytest.raises((TypeError, ValueError), match=error):
        read_rate(value, "rate")


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (["3000/min", "50/s"], "50/s, 3000/min"),
        ("50/s, 3000 per minute", "50/s, 3000/min"),
        ([(50, 1), rate(9, MINUTE), "50/s"], "50/s, 9/min"),
        (("100", "60"), "100/min"),
        ([100, "1m"], "100/min"),
        (None, ""),
    ],
    ids=str,
)
@pytest.mark.rule("17.11")
def test_several_rates_are_read_and_stored(value, text):
    rates = read_rates(value, "rate")

    assert str(rates) == text
    assert stored_rates(rates.stored) == rates


@pytest.mark.parametrize(
    ("value", "error"),
    [([], SHAPE), ("1,000/min", "not '1,000/min'"), ("1/s,", SHAPE), (["1/s"] * 9, "at most 8")],
    ids=str,
)
def test_invalid_list_of_rates_is_refused(value, error):
    with pytest.raises((TypeError, ValueError), match=error):
        read_rates(value, "rate")


def starts_of_backlog(quota, *, until, step):
    """Return the time of each start, if one is attempted every `step`, and the longest history."""
    starts, longest = [], 0
    for now in range(0, until, step):
        quota = quota._replace(at=now)
        assert (quota.opens_at() <= now) == (quota.tokens > 0)
        if quota.tokens:
            quota = quota.with_starts(1, 1)
            starts.append(now)
        longest = max(longest, len(quota.slices))
    return starts, longest


def per_period(starts, period_ms):
    return [bisect_left(starts, at + period_ms) - index for index, at in enumerate(starts)]


@pytest.mark.rule("17.3")
@pytest.mark.parametrize(("count", "step"), [(1, 50), (7, 50), (100, 50), (100, 500), (999, 50)])
def test_backlog_gets_nine_tenths_of_a_rate_and_never_more(count, step):
    starts, longest = starts_of_backlog(unused((count, 60)), until=10 * MINUTE, step=step)

    assert max(per_period(starts, MINUTE)) == count
    assert len(starts) >= 0.9 * 10 * count
    assert longest <= 22


@pytest.mark.rule("17.11")
def test_history_of_several_rates_stays_short():
    quota = unused("5/s", "200/min", "1000/10min")

    starts, longest = starts_of_backlog(quota, until=20 * MINUTE, step=170)

    assert [max(per_period(starts, own.period_ms)) for own in quota.rates] == [5, 200, 1_000]
    assert longest <= 80


def test_rate_of_one_spaces_the_starts_evenly():
    assert starts_of_backlog(unused("1/0.6s"), until=2_000, step=1)[0] == [0, 600, 1_200, 1_800]


@pytest.mark.rule("17.6")
def test_starts_in_the_future_count_from_now():
    used = unused("5/min", at=10**6).with_starts(5, 5)

    back = unused("5/min", at=10).with_history(*stored_history(used.stored))

    assert (back.tokens, back.is_restarted, back.opens_at()) == (0, True, 10 + MINUTE)


@pytest.mark.parametrize("text", ["{", "5", "[[[1]],1]", '[[["a",1,1,1]],1]', "[[],1e999]"])
def test_damaged_history_is_empty(text):
    assert stored_history(text) == ([], 0)


@pytest.mark.parametrize("count", [1, 6, 11, 200])
def test_history_of_a_token_bucket_has_at_least_its_starts(count):
    chance, burst = random.Random(count), -(-count // 10)
    refill = count if burst == 1 else count - count // 10
    level, now, starts = burst * MINUTE, MINUTE, []

    for _ in range(600):
        step = chance.choice([0, 0, 0, 1, 1, 2, 9]) * MINUTE // (2 * count)
        level, now = min(level + step * refill, burst * MINUTE), now + step
        if level < MINUTE:
            continue
        level -= MINUTE
        starts.append(now)
        for later in range(now, now + MINUTE, MINUTE // 7):
            history = slices_of_bucket(count, MINUTE, level, now)
            tokens = unused((count, 60), at=later).with_history(history).tokens

            assert tokens <= count - sum(at > later - MINUTE for at in starts[-count:])


def test_room_is_the_smaller_of_both_limits():
    quota = unused("5/min")

    assert QueueLimits(max_in_flight=3, in_flight=1, quota=quota).room == 2
    assert QueueLimits(max_in_flight=9, in_flight=1, quota=quota).room == 5
    assert QueueLimits(max_in_flight=3, in_flight=4, first_expiry=9, quota=quota).room == 0
    assert not QueueLimits(quota=Quota(Rates())).is_set


def test_limit_opens_at_the_first_expiry_or_the_next_token():
    in_flight = {"max_in_flight": 1, "in_flight": 1, "first_expiry": 50_000}
    empty = unused("1/min").with_starts(1, 1)

    assert QueueLimits(**in_flight).opens_at == 50_000
    assert QueueLimits(quota=empty).opens_at == MINUTE
    assert QueueLimits(**in_flight, quota=empty).opens_at == MINUTE
    assert QueueLimits(quota=unused("1/min")).opens_at == 0
