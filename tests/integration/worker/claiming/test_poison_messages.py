"""A message whose worker has died twice runs alone."""

from types import SimpleNamespace

import pytest

from django_mqlite.models import Message
from django_mqlite.queue.upkeep.sweeps import interrupt
from django_mqlite.worker.claiming import poison_messages
from django_mqlite.worker.claiming.poison_messages import (
    MAX_WAIT,
    PoisonMessages,
    crashed,
    give_back,
    is_poison_candidate,
)
from django_mqlite.worker.upkeep.registry import release_all
from tests.support.operations import reap

pytestmark = pytest.mark.rule("10.8")


@pytest.fixture
def after(queue, clock):
    """Return a claimed message whose earlier deliveries have ended in these ways."""

    def after(*ends):
        Message.objects.enqueue("jobs", None)
        for end in ends:
            (message,) = Message.objects.claim("jobs", worker="gone")
            if end == "died":
                release_all("default", "gone", "it was killed")
                Message.objects.run_now(message.pk)  # skip the backoff of a repeated crash
            elif end == "expired":
                clock.advance(30)
                reap()
            elif end == "interrupted":
                interrupt("default", [message.lease], reason="a deployment")
            else:
                message.abandon(delay=0, error=ValueError())
        (message,) = Message.objects.claim("jobs", lock_duration=3_600)
        return message

    return after


@pytest.fixture
def seconds(monkeypatch):
    now = SimpleNamespace(at=100.0)
    monkeypatch.setattr(poison_messages, "time", SimpleNamespace(monotonic=lambda: now.at))
    return now


@pytest.mark.parametrize(
    ("ends", "expected"),
    [
        ("died", False),
        ("died died", True),
        ("failed died died", True),
        ("expired died", True),
        ("died interrupted died", True),
        ("failed died", False),
        ("died died failed", False),
    ],
)
def test_message_is_a_poison_candidate_after_two_deaths_in_a_row(after, ends, expected):
    assert is_poison_candidate(after(*ends.split())) is expected


def test_poison_candidates_run_one_after_another_and_nothing_beside_them(after, seconds):
    first, second, worker = after("died", "died"), after("died", "died"), PoisonMessages()

    assert worker.set_aside([first, second], is_busy=False) == [second]
    assert worker.blocks_claims(is_busy=True)
    assert worker.blocks_claims(is_busy=False)
    assert worker.next_candidate() is second
    assert worker.set_aside([second], is_busy=False) == []
    seconds.at += 10 * MAX_WAIT
    assert worker.blocks_claims(is_busy=True)
    assert not worker.blocks_claims(is_busy=False)


def test_long_handler_delays_its_worker_only_for_a_limited_time(after, seconds):
    candidate, worker = after("died", "died"), PoisonMessages()
    assert worker.set_aside([candidate], is_busy=True) == [candidate]

    seconds.at += MAX_WAIT + 1

    assert not worker.blocks_claims(is_busy=True)
    assert worker.set_aside([candidate], is_busy=True) == []
    assert worker.set_aside([candidate], is_busy=True) == [candidate]


def test_wait_counts_from_the_first_candidate(after, seconds):
    first, second, worker = after("died", "died"), after("died", "died"), PoisonMessages()
    for candidate in (first, second):
        worker.set_aside([candidate], is_busy=True)
        seconds.at += MAX_WAIT / 2

    assert worker.next_candidate() is first
    assert not worker.blocks_claims(is_busy=False)
    assert worker.set_aside([second], is_busy=True) == [second]  # an idle wait was not in vain
    assert give_back(second).outcome.delay_ms == 60_000


@pytest.mark.parametrize(("ends", "delay_ms"), [("failed", 0), ("died", None)])
def test_second_crash_in_a_row_gets_the_backoff(after, ends, delay_ms):
    assert crashed(after(ends), "it exited").outcome.delay_ms == delay_ms


def test_unreadable_message_is_no_poison_candidate(after):
    (message := after("died", "died")).delivery.claim.mark_unreadable(LookupError())

    assert not is_poison_candidate(message)
