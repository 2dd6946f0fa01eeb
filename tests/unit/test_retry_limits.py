"""The boundaries of backoffs and postponements, and errors that lack their attributes."""

from types import SimpleNamespace

import pytest

from django_mqlite import Reject, Retry
from django_mqlite.handlers import retries
from django_mqlite.handlers.retries import RetryPolicy, outcome_of, postpone
from django_mqlite.queue.delivery.state import Delivery
from django_mqlite.types import Abandonment
from django_mqlite.utils.backoff import backoff_ms


@pytest.mark.parametrize(
    ("earlier", "delay_ms"), [(0, 1_000), (1, 2_000), (9, 300_000), (19, 300_000), (20, None)]
)
def test_postponement_doubles_up_to_five_minutes_twenty_times(earlier, delay_ms):
    message = SimpleNamespace(uncounted_retries=earlier, delivery=Delivery())

    postpone(message)

    assert message.delivery.summary().postponed_ms == delay_ms


@pytest.mark.parametrize(("backoff", "longest_ms"), [(1, 3_600_000), (7_200, 7_200_000)])
@pytest.mark.parametrize("chance", [0, 0.5, 1])
def test_backoff_grows_to_an_hour_or_its_first_delay(monkeypatch, backoff, longest_ms, chance):
    monkeypatch.setattr(retries, "random", lambda: chance)

    delay_ms = RetryPolicy(backoff=backoff).delay_ms(30)

    assert delay_ms == backoff_ms(30, base_ms=longest_ms, max_ms=longest_ms, chance=chance)


def test_backoff_starts_with_the_first_attempt():
    assert outcome_of(KeyError(), RetryPolicy(backoff=lambda attempt: attempt)).delay_ms == 1_000


def test_first_rejection_of_a_group_decides():
    group = BaseExceptionGroup("", [Retry(), Reject("First"), Reject("Second")])

    assert outcome_of(group).reason == "First"


def test_longest_delay_of_a_group_decides_and_any_member_counts():
    group = BaseExceptionGroup("", [Retry(delay=1), Retry(delay=2, counts=False)])

    assert outcome_of(group) == Abandonment(delay_ms=2_000, counts=True)


def test_retry_counts_unless_its_subclass_says_otherwise():
    class Later(Retry):
        def __init__(self):
            self.delay = 1

    assert outcome_of(Later()) == Abandonment(delay_ms=1_000, counts=True)
