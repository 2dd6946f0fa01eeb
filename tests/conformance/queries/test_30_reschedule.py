"""30 reschedule() changes when and where waiting messages run, and nothing else."""

from datetime import UTC, datetime

import pytest

from django_mqlite import GroupRequired, PriorityRefused, QueueNotFound, enqueue
from django_mqlite.models import Message
from django_mqlite.queue.delivery.cancellation_leases import end_cancellations
from django_mqlite.queue.support import batches
from django_mqlite.queue.upkeep.sweeps import expire
from tests.support.operations import (
    activate,
    claim_as_worker,
    claim_ids,
    claim_one,
    enqueue_and_claim,
    row_of,
    state_of,
)

pytestmark = [pytest.mark.django_db, pytest.mark.rule("30.7")]


@pytest.fixture(autouse=True)
def _queues(queue, make_queue, monkeypatch):
    make_queue("slow")
    monkeypatch.setattr(batches, "BATCH", 2)


def only(*messages):
    return Message.objects.filter(pk__in=[message.pk for message in messages])


def in_order(queue):
    """Run the queue's messages, each when nothing else can start; return their data."""
    data = []
    while claimed := Message.objects.claim(queue, limit=10):
        (message,) = claimed
        data.append(message.data)
        message.complete()
    return data


def test_postponed_group_keeps_its_ids_attempts_and_order(clock):
    head = enqueue_and_claim("jobs", 0, group_id="a", message_id="head")
    head.abandon(delay=0, error="down")
    Message.objects.enqueue_many("jobs", [1, 2, 3], group_id="a")
    before = row_of(head)

    assert Message.objects.filter(group_id="a").reschedule(run_after="1h") == 4

    changed = {name for name, value in row_of(head).items() if value != before[name]}
    assert changed == {"state", "visible_at"}
    clock.advance(3_599)
    assert (activate(), claim_ids("jobs")) == (0, [])
    clock.advance(1)
    activate()
    assert in_order("jobs") == [0, 1, 2, 3]


@pytest.mark.parametrize("run_after", [0, datetime(2001, 1, 1, tzinfo=UTC)])
def test_past_time_makes_a_message_due_and_frees_its_debounced_key(run_after):
    message = enqueue("jobs", 1, unique_key="k", debounce=60)

    only(message).reschedule(run_after=run_after)

    assert not enqueue("jobs", 2, unique_key="k", debounce=60).duplicate
    assert claim_one("jobs").data == 1


def test_postponed_message_does_not_expire_before_it_is_due(clock):
    message = enqueue("jobs", None, ttl=60)

    only(message).reschedule(run_after="1h")

    clock.advance(3_659)
    expire("default", limit=10)
    assert state_of(message) == "scheduled"
    clock.advance(1)
    expire("default", limit=10)
    assert state_of(message) == "dead_lettered"


@pytest.mark.parametrize("run_after", [0, 60])
def test_expired_message_is_not_revived(clock, run_after):
    message = enqueue("jobs", None, ttl=10)
    clock.advance(3_600)

    only(message).reschedule(run_after=run_after)

    clock.advance(run_after)
    activate()
    assert claim_ids("jobs") == []


@pytest.mark.parametrize("options", [{}, {"fair": True}, {"max_in_flight_per_key": 1}], ids=str)
def test_raised_priority_is_claimed_first(make_queue, options):
    make_queue("keyed", **options)
    key = {"limit_key": "k"} if options else {}
    *_, last = Message.objects.enqueue_many("keyed", range(5), **key)

    assert only(last).reschedule(priority=50) == 1

    assert claim_one("keyed") == last


@pytest.mark.parametrize("options", [{}, {"fair": True}, {"ordering_mode": "strict_fifo"}], ids=str)
def test_group_moves_whole_and_in_order(make_queue, options):
    make_queue("new", **options)
    for number in range(5):
        enqueue("jobs", number, group_id="a")
        enqueue("jobs", None)

    assert Message.objects.filter(group_id="a").reschedule(queue="new") == 5

    assert in_order("new") == [0, 1, 2, 3, 4]
    assert len(claim_ids("jobs")) == 5


@pytest.mark.parametrize("is_running", [False, True])
def test_moved_messages_pass_a_later_head_unless_it_is_running(is_running):
    enqueue("jobs", 0, group_id="a")
    enqueue("slow", 1, group_id="a")
    running = Message.objects.claim("slow") if is_running else []

    assert Message.objects.filter(queue="jobs").reschedule(queue="slow") == 1

    if is_running:
        assert claim_ids("slow") == []
        running[0].complete()
    assert in_order("slow") == ([0] if is_running else [0, 1])


def test_key_that_loses_its_first_message_admits_the_next(make_queue):
    make_queue("keyed", max_in_flight_per_key=1)
    make_queue("new", max_in_flight_per_key=1)
    first, second = Message.objects.enqueue_many("keyed", [0, 1], limit_key="k")

    only(first).reschedule(queue="new")

    assert (claim_ids("keyed"), claim_ids("new")) == ([second.pk], [first.pk])


@pytest.mark.parametrize("left", ["head", "tail", "running", "stopping"])
def test_group_does_not_move_in_part(left):
    group = Message.objects.enqueue_many("jobs", range(4), group_id="a")
    free = enqueue("jobs", None, priority=-1)
    stays, *others = reversed(group) if left == "tail" else group
    if left in ("running", "stopping"):
        claim_as_worker("jobs")
    if left == "stopping":
        only(stays).discard()

    moved = only(free, *others).reschedule(queue="slow")

    assert (moved, sorted(moved.grouped)) == (1, sorted(message.pk for message in others))
    assert claim_ids("slow") == [free.pk]


def test_message_stays_if_the_new_queue_has_its_unique_key(make_queue):
    make_queue("other")
    enqueue("slow", None, unique_key="taken")
    kept, first = (enqueue("jobs", None, unique_key=key) for key in ("taken", "free"))
    second = enqueue("other", None, unique_key="free")

    moved = only(kept, first, second).reschedule(queue="slow")

    assert (moved, moved.duplicates) == (1, (kept.pk, second.pk))


def test_message_stays_while_a_discarded_call_with_its_key_is_running():
    enqueue("jobs", None, unique_key="k")
    only(*claim_as_worker("jobs")).discard()
    following = enqueue("jobs", None, unique_key="k")

    moved = only(following).reschedule(queue="slow")

    assert (moved, moved.duplicates) == (0, (following.pk,))


def test_postponement_does_not_delay_the_end_of_an_expired_message(clock):
    message = enqueue("jobs", None, ttl=10)
    clock.advance(11)

    only(message).reschedule(run_after="1h")

    expire("default", limit=10)
    assert state_of(message) == "dead_lettered"


def test_end_of_a_discarded_attempt_does_not_recall_a_postponed_message():
    head, follower = Message.objects.enqueue_many("jobs", [0, 1], group_id="a")
    (running,) = claim_as_worker("jobs")
    only(head).discard()
    assert claim_ids("jobs") == []

    only(follower).reschedule(run_after="1h")
    end_cancellations("default", [running.claimed_token])

    assert state_of(follower) == "scheduled"


@pytest.mark.parametrize(
    ("last", "changes", "error"),
    [
        ({}, {}, TypeError),
        ({}, {"queue": "slw"}, QueueNotFound),
        ({}, {"priority": "5"}, TypeError),
        ({}, {"run_after": "soon"}, ValueError),
        ({}, {"run_after": 1_800_000_000}, ValueError),
        ({"group_id": "a"}, {"priority": 5}, PriorityRefused),
        ({"priority": 5}, {"queue": "strict"}, PriorityRefused),
        ({}, {"queue": "groups"}, GroupRequired),
    ],
)
def test_refusal_of_the_last_message_changes_none(
    make_queue, group_queue, strict_queue, last, changes, error
):
    make_queue("keyed", fair=True)
    earlier = {"group_id": "b"} if error is GroupRequired else {}
    Message.objects.enqueue_many("keyed", range(4), **earlier)
    enqueue("keyed", None, **last)
    before = list(Message.objects.order_by("pk").values())

    with pytest.raises(error):
        Message.objects.all().reschedule(**changes)

    assert list(Message.objects.order_by("pk").values()) == before
