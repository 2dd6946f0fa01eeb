"""27 Rates per key: a sliding period for each key."""

import random

import pytest
from django.db import transaction

from django_mqlite import Draft, enqueue, enqueue_many
from django_mqlite.models import Message, Queue
from django_mqlite.queue.delivery.claim import claimable
from django_mqlite.queue.limits import claims, turns
from django_mqlite.worker.upkeep.reaper import run_all
from tests.support.operations import activate, claim_ids, claim_one, deferred, state_of

pytestmark = [pytest.mark.django_db, pytest.mark.rule("27.8")]


@pytest.fixture
def spent(clock, make_queue):
    """A queue with two starts in 10 s, whose key has used both; return the first of six left."""
    make_queue("jobs", rate_per_key="2/10s")
    sent = enqueue_many("jobs", range(8), limit_key="a")
    assert claim_ids("jobs") == [1, 2]
    return sent[2]


def ids_after(clock, seconds):
    clock.advance(seconds)
    activate()
    return claim_ids("jobs")


def test_one_message_is_scheduled_for_the_next_token_of_its_key(spent, clock):
    assert list(Message.objects.filter(state="scheduled")) == [spent]
    assert claimable("default") == set()
    assert ids_after(clock, 9.999) == []
    assert ids_after(clock, 0.001) == [3, 4]
    assert ids_after(clock, 1_000) == [5, 6]


def test_key_without_a_token_delays_no_other_message(spent):
    enqueue_many("jobs", [Draft(None, limit_key=key) for key in ("b", "b", "b", None, None, None)])

    assert sorted(claim_ids("jobs")) == [9, 10, 12, 13, 14]


def test_no_span_has_more_deliveries_than_the_rate_allows(clock, make_queue):
    make_queue("jobs", rate_per_key="3/s", max_in_flight_per_key=2, fair=True)
    enqueue_many("jobs", [Draft(None, limit_key=key) for key in "ab" * 60])
    chance, now, times = random.Random(1), 0, {"a": [], "b": []}

    for _ in range(25):
        step = chance.choice([0, 50, 333, 334])
        clock.advance(step / 1_000)
        now += step
        activate()
        for message in Message.objects.claim("jobs", limit=chance.randint(1, 6)):
            times[message.limit_key].append(now)
            message.abandon(delay=0) if chance.random() < 0.3 else message.complete()

    for moments in times.values():
        assert len(moments) >= 2 * now / 1_000
        assert all(end - start >= 1_000 for start, end in zip(moments, moments[3:], strict=False))


def test_every_kind_of_claim_takes_a_token_but_a_repeated_attempt(clock, make_queue):
    make_queue("jobs", rate_per_key="4/h")
    aside = deferred("jobs", limit_key="a")
    enqueue_many("jobs", range(9), limit_key="a")

    assert claim_one("jobs", attempt_id="x") == claim_one("jobs", attempt_id="x")
    Message.objects.claim_deferred("jobs", [aside.pk])[0].defer()

    assert len(Message.objects.claim_and_delete("jobs", limit=9)) == 1
    assert Message.objects.claim_deferred("jobs", [aside.pk]) == []
    assert state_of(aside) == "deferred"


def test_rollback_returns_the_tokens(clock, make_queue):
    make_queue("jobs", rate_per_key="2/h")
    enqueue_many("jobs", range(4), limit_key="a")

    with transaction.atomic():
        assert len(Message.objects.claim_and_delete("jobs", limit=9)) == 2
        transaction.set_rollback(True)

    assert claim_ids("jobs") == [1, 2]


def test_neither_run_now_nor_a_sweep_adds_a_token(spent, clock):
    clock.advance(9)
    run_all("default")

    assert Message.objects.run_now(spent.pk)

    assert claim_ids("jobs") == []
    assert ids_after(clock, 1) == [3, 4]


@pytest.mark.parametrize("operation", ["cancel", "discard"])
def test_next_message_gets_the_token_of_one_that_is_removed(spent, clock, operation):
    assert getattr(Message.objects, operation)(spent.pk)

    assert claim_ids("jobs") == []
    assert ids_after(clock, 10) == [4, 5]


def test_higher_priority_gets_the_next_token(spent, clock):
    urgent = enqueue("jobs", None, limit_key="a", priority=1)

    assert ids_after(clock, 10) == [urgent.pk, 3]


def test_clock_that_is_set_back_adds_no_token(clock, make_queue):
    make_queue("jobs", rate_per_key="2/10s")
    enqueue_many("jobs", range(8), limit_key="a")
    assert claim_ids("jobs", 2) == [1, 2]

    assert ids_after(clock, -3_600) == []
    assert ids_after(clock, 10) == [3, 4]


@pytest.mark.rule("27.7")
def test_changed_rate_applies_to_the_message_that_awaits_a_token(spent, clock):
    Queue.objects.configure("jobs", rate_per_key="1/s")
    assert claim_ids("jobs") == []
    assert ids_after(clock, 1) == [3]

    Queue.objects.configure("jobs", rate_per_key=None)
    assert claim_ids("jobs") == [4, 5, 6, 7, 8]


@pytest.mark.rule("27.7")
def test_claim_from_a_paused_queue_postpones_no_message(clock, make_queue):
    make_queue("jobs", max_in_flight_per_key=3)
    enqueue_many("jobs", range(3), limit_key="a")
    turns.admit_dirty_keys("default", limit=10)
    Queue.objects.configure("jobs", rate_per_key="1/20s")
    Queue.objects.get(name="jobs").pause()

    assert Message.objects.claim("jobs", limit=3) == []

    assert not Message.objects.filter(state="scheduled").exists()


@pytest.mark.rule("27.6")
@pytest.mark.parametrize("operation", ["claim", "claim_and_delete"])
def test_claim_passes_over_many_keys_without_tokens(clock, make_queue, monkeypatch, operation):
    monkeypatch.setattr(claims, "MAX_EMPTY_ROUNDS", 2)
    make_queue("jobs", rate_per_key="1/h")
    enqueue_many("jobs", [Draft(None, limit_key=key) for key in "abcdefgh" * 2])
    assert len(claim_ids("jobs", 8)) == 8
    last = enqueue("jobs", None, limit_key="new")

    assert [message.pk for message in getattr(Message.objects, operation)("jobs")] == [last.pk]
