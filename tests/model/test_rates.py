"""Whenever messages arrive and workers claim, a rate keeps both of its bounds."""

import math
from bisect import bisect_left
from itertools import accumulate

import pytest
from django.db import transaction
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from django_mqlite import enqueue_many
from django_mqlite.models import Message, Queue
from tests.support.operations import activate

pytestmark = [
    pytest.mark.django_db,
    pytest.mark.rule("17.3"),
    pytest.mark.rule("27.8"),
    pytest.mark.parametrize("option", ["rate", "rate_per_key"]),
]

PERIOD_MS = 60_000

arrivals = st.lists(
    st.tuples(st.integers(0, PERIOD_MS // 20) | st.integers(0, 2 * PERIOD_MS), st.integers(1, 40)),
    min_size=1,
    max_size=8,
)
"""The pause before each group of messages in milliseconds, and its size."""


def starts_of(clock, option, count, groups):
    """Return the time of each start, with a worker that claims whenever something has changed."""
    Queue.objects.configure("jobs", **{option: (count, PERIOD_MS / 1_000)})
    key = "a" if option == "rate_per_key" else None
    starts = []

    def work_until(end):
        while clock.ms < end:
            activate()
            starts.extend(clock.ms for _ in Message.objects.claim_and_delete("jobs", limit=99))
            if not Message.objects.exists():
                return
            clock.ms = min(end, next_token_at())

    for pause, size in groups:
        work_until(end := clock.ms + pause)
        clock.ms = end
        enqueue_many("jobs", range(size), limit_key=key)
    work_until(math.inf)
    return starts


def next_token_at():
    if (limits := Queue.objects.limits("jobs")).quota.is_set:
        return limits.opens_at
    return round(Message.objects.get(state="scheduled").visible_at.timestamp() * 1_000)


def arrivals_of(groups):
    """Return the time of each message's arrival, in milliseconds after the first."""
    times = accumulate(pause for pause, _ in groups[1:])
    return [at for at, (_, size) in zip([0, *times], groups, strict=True) for _ in range(size)]


def per_period(starts):
    return [bisect_left(starts, at + PERIOD_MS) - index for index, at in enumerate(starts)]


@settings(max_examples=12, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(count=st.integers(1, 45), groups=arrivals)
@example(count=11, groups=[(0, 40)])
@example(count=30, groups=[(0, 3), (PERIOD_MS - 1, 40)])
def test_no_start_exceeds_the_count_or_is_late(clock, make_queue, option, count, groups):
    with transaction.atomic():
        make_queue("jobs")
        starts = starts_of(clock, option, count, groups)
        transaction.set_rollback(True)

    assert len(starts) == sum(size for _, size in groups)
    assert max(per_period(starts)) <= count
    for index, (start, arrival) in enumerate(zip(starts, arrivals_of(groups), strict=True)):
        free_at = starts[index - count] + PERIOD_MS * 21 // 20 if index >= count else 0
        assert start <= max(starts[0] + arrival, free_at)


@pytest.mark.parametrize("count", [1, 3, 10, 11, 19, 30])
def test_backlog_starts_with_the_whole_count_and_gets_nine_tenths(clock, make_queue, option, count):
    make_queue("jobs")

    starts = starts_of(clock, option, count, [(0, 3 * count)])

    assert starts.count(starts[0]) == count
    assert starts[-1] - starts[0] <= 2 * PERIOD_MS / 0.9
