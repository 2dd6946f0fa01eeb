"""A claim with turns works in rounds, whose number it keeps small."""

import pytest
from django.db import connection

from django_mqlite import Draft, enqueue, enqueue_many
from django_mqlite.limits import KeyLimits, KeyState, Quota
from django_mqlite.limits.choice import Candidate, Choice
from django_mqlite.models import Message
from django_mqlite.queue.delivery.claim_rows import ClaimOptions, claim_rows
from django_mqlite.queue.limits import claims, turns
from django_mqlite.store import for_connection
from django_mqlite.timing import now_ms
from tests.support.operations import claim_as_worker, claim_ids, overwrite, row_of

pytestmark = pytest.mark.usefixtures("clock")


@pytest.fixture
def rounds(db, monkeypatch):
    """The number of candidates that each round reads at most, in total and per key."""
    rounds, subject = [], type(for_connection(connection).turns)
    next_turns = subject.next_turns

    def count(*arguments, **options):
        rounds.append((options["limit"], options["per_key"]))
        return next_turns(*arguments, **options)

    monkeypatch.setattr(subject, "next_turns", count)
    return rounds


def fill(keys, queue="jobs"):
    return [message.pk for message in enqueue_many(queue, [Draft(1, limit_key=k) for k in keys])]


def claim_once(limit):
    claimed = claim_rows(connection, "jobs", ClaimOptions(limit=limit), now=now_ms())
    return len(claimed.rows), claimed.is_cut_short


@pytest.mark.parametrize(("limit", "expected"), [(8, [(8, 1), (6, 3)]), (3, [(3, 1), (1, 1)])])
def test_few_keys_need_few_rounds(make_queue, rounds, monkeypatch, limit, expected):
    monkeypatch.setattr(claims, "MAX_DIRTY_KEYS", 3)  # it counts keys, not messages
    make_queue("jobs", fair=True)
    fill("ab" * 9)

    assert claim_once(limit) == (limit, False)
    assert rounds == expected


def test_claim_reads_further_in_each_of_at_most_ten_empty_rounds(make_queue, rounds, monkeypatch):
    make_queue("jobs", fair=True)
    fill("a")
    turns.admit_dirty_keys("default", limit=9)
    monkeypatch.setattr(claims, "MAX_DIRTY_KEYS", 0)

    assert claim_once(1) == (0, True)
    assert rounds == [(2**number, 1) for number in range(10)]


@pytest.mark.parametrize("method", ["claim", "claim_and_delete"])
def test_claim_that_is_cut_short_goes_on_in_a_new_transaction(make_queue, monkeypatch, method):
    make_queue("jobs", rate_per_key="1/h")
    fill("abc")
    claim_ids("jobs")
    *_, last = fill("abcd")
    monkeypatch.setattr(claims, "MAX_EMPTY_ROUNDS", 1)

    assert [message.pk for message in getattr(Message.objects, method)("jobs")] == [last]


def test_admitted_message_loses_its_turn_if_its_key_is_full(make_queue):
    make_queue("jobs", max_in_flight_per_key=1)
    fill("a")
    claim_ids("jobs")
    waiting = enqueue("jobs", None, limit_key="a")
    turns.admit_dirty_keys("default", limit=9)
    overwrite(Message.objects.filter(pk=waiting.pk), turn=1)

    assert claim_once(1) == (0, False)
    assert (row_of(waiting)["state"], row_of(waiting)["turn"]) == ("active", 0)


def test_queues_share_the_limit_of_a_sweep_of_dirty_keys(make_queue):
    for name in ("first", "second", "third"):
        make_queue(name, max_in_flight_per_key=1)
        fill("ab" * 2, name)
        claim_ids(name)
    turns.admit_dirty_keys("default", limit=99)
    overwrite(Message.objects.filter(state="active"), state="scheduled")
    overwrite(Message.objects.filter(state="scheduled"), state="active")

    assert turns.admit_dirty_keys("default", limit=3) == 3


@pytest.mark.parametrize(("in_flight", "chosen"), [(0, [1, 2]), (1, [1]), (2, []), (3, [])])
def test_key_gets_only_its_free_slots(in_flight, chosen):
    candidates = [Candidate(id, 0, "k", in_flight) for id in (1, 2, 3)]

    key = KeyState("k", KeyLimits(max_in_flight=2), KeyLimits(), Quota())
    choice = Choice(Quota(), {"k": key}, ())

    choice.consider(candidates, 9)

    assert [candidate.id for candidate in choice.chosen] == chosen
    assert choice.waiting == dict.fromkeys(candidates[len(chosen) :], 0)


def test_discarded_call_takes_a_slot_only_in_its_queue(make_queue):
    for name in ("jobs", "other"):
        make_queue(name, max_in_flight_per_key=1)
        fill("kk", name)
    Message.objects.discard(claim_as_worker("other")[0].pk)

    assert [len(claim_ids(name)) for name in ("jobs", "other")] == [1, 0]


def test_claim_finds_messages_from_before_the_queue_took_turns(make_queue):
    make_queue("jobs", fair=True)
    enqueue_many("jobs", range(120))
    overwrite(Message.objects.all(), turn=None)

    assert claim_once(120) == (120, False)


def test_reaper_finds_hidden_messages_behind_a_queue_that_has_a_turn(make_queue):
    for name in ("a", "b", "c"):
        make_queue(name, max_in_flight_per_key=1)
        fill("k" * 102, name)
        claim_ids(name)
        fill("x", name)
    turns.admit_dirty_keys("default", limit=99)
    hidden = Message.objects.filter(queue="b", limit_key="x")
    overwrite(hidden, turn=None)

    turns.admit_dirty_keys("default", limit=99)

    assert claim_ids("b") == [hidden.get().pk]
