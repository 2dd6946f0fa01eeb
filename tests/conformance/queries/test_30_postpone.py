"""30 No postponement, retry or repeat starts a message before the time that it was given."""

from datetime import timedelta

import pytest
from django.db import connection

from django_mqlite import enqueue, timing
from django_mqlite.message import CELERY
from django_mqlite.message.mail import MAIL, MAIL_QUEUE
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.queue.delivery.cancellation_leases import end_cancellations
from django_mqlite.queue.upkeep.sweeps import expire
from tests.support.engines import execute
from tests.support.operations import (
    activate,
    claim_as_worker,
    claim_ids,
    claim_one,
    dead_letter,
    enqueue_and_claim,
    row_of,
    state_of,
)

pytestmark = [pytest.mark.django_db, pytest.mark.rule("30.8"), pytest.mark.usefixtures("queue")]

HOUR, WEEK = 3_600, 7 * 86_400


def seconds_until(column="visible_at", **filters):
    """Return that time of the only matching message, from now."""
    at = Message.objects.values_list(column, flat=True).get(**filters)
    return (timing.epoch_ms(at) - timing.now_ms()) / 1000


@pytest.mark.parametrize("as_date", [False, True])
def test_postponement_moves_no_message_earlier(as_date):
    deferred, running = enqueue_and_claim("jobs"), enqueue_and_claim("jobs")
    deferred.defer()
    ready, soon, later = (enqueue("jobs", None, delay=delay) for delay in (0, 60, WEEK))
    before = row_of(deferred), row_of(later)
    run_after = timing.moment(timing.now_ms()) + timedelta(hours=1) if as_date else "1h"

    count = Message.objects.all().postpone(run_after)

    assert [seconds_until(pk=message.pk) for message in (ready, soon)] == [HOUR, HOUR]
    assert (row_of(deferred), row_of(later)) == before
    skipped = {"waiting": (deferred.pk,), "running": (running.pk,), "later": (later.pk,)}
    assert (count, count.skipped) == (2, skipped)


def test_ready_message_is_postponed_after_the_clock_is_set_back(clock):
    enqueue("jobs", None)
    clock.ms -= 1_000 * HOUR

    assert Message.objects.all().postpone(60) == 1

    assert claim_ids("jobs") == []


def test_ready_message_keeps_its_expiry_after_the_clock_is_set_back(clock):
    enqueue("jobs", None, ttl=60)
    clock.ms -= 1_000 * HOUR

    Message.objects.all().reschedule(run_after=0)

    assert seconds_until("expires_at") == HOUR + 60


def test_postponement_refuses_a_past_time_and_none():
    with pytest.raises(ValueError, match="is in the past"):
        Message.objects.all().postpone(timing.moment(timing.now_ms() - 1))
    with pytest.raises(TypeError, match="needs a time"):
        Message.objects.all().postpone(None)


def test_end_of_a_discarded_attempt_does_not_recall_a_message_that_was_due_later():
    head, follower = Message.objects.enqueue_many("jobs", [0, 1], group_id="a")
    (running,) = claim_as_worker("jobs")
    Message.objects.discard(head.pk)
    assert claim_ids("jobs") == []

    assert Message.objects.all().postpone(1).later == (follower.pk,)
    end_cancellations("default", [running.claimed_token])

    assert state_of(follower) == "scheduled"


RETRIES = {
    "query set": lambda id: Message.objects.all().retry(discarded=True),
    "with a rate": lambda id: Message.objects.all().retry(discarded=True, rate=1, delay=5),
    "into a queue": lambda id: Message.objects.all().retry(discarded=True, into="slow"),
    "by id": lambda id: DeadLetter.objects.redrive([id]),
    "edited": lambda id: DeadLetter.objects.redrive_with(id, "other"),
}


@pytest.mark.parametrize("retry", RETRIES)
def test_retry_keeps_a_due_time_in_the_future(clock, make_queue, retry):
    make_queue("slow")
    message = enqueue("jobs", None, delay=WEEK)
    Message.objects.all().discard()
    clock.advance(HOUR)

    RETRIES[retry](message.pk)

    assert seconds_until(state="scheduled") == WEEK - HOUR


@pytest.mark.parametrize(("waited", "delay", "due"), [(60, 0, 0), (0, HOUR, HOUR)])
def test_retry_uses_its_own_time_if_that_is_later(clock, waited, delay, due):
    enqueue("jobs", None, delay=60)
    Message.objects.all().discard()
    clock.advance(waited)

    Message.objects.all().retry(discarded=True, delay=delay)

    assert seconds_until() == due


def test_retry_of_a_ready_message_does_not_wait_after_the_clock_is_set_back(clock):
    enqueue("jobs", None)
    Message.objects.all().discard()
    clock.ms -= 1_000 * HOUR

    assert Message.objects.all().retry(discarded=True) == 1

    assert len(claim_ids("jobs")) == 1


def test_retry_of_a_failure_does_not_wait_for_its_backoff(clock):
    enqueue_and_claim("jobs", ttl=10).abandon(delay=HOUR)
    clock.advance(10)
    expire("default", limit=10)

    assert Message.objects.all().retry() == 1

    assert len(claim_ids("jobs")) == 1


@pytest.mark.parametrize("retry", ["query set", "by id"])
def test_mail_is_not_retried_into_a_queue_that_cannot_send_it(make_queue, retry):
    for name in ("slow", MAIL_QUEUE, f"{MAIL_QUEUE}-bulk"):
        make_queue(name)
    ids = [dead_letter("jobs").pk, dead_letter(MAIL_QUEUE, b"{}", content_type=MAIL).pk]

    with pytest.raises(ValueError, match=f"'slow' cannot run #{ids[1]}: mail is sent only"):
        DeadLetter.objects.redrive(ids, into="slow") if retry == "by id" else (
            Message.objects.all().retry(into="slow")
        )

    assert DeadLetter.objects.count() == 2
    assert Message.objects.filter(queue=MAIL_QUEUE).retry(into=f"{MAIL_QUEUE}-bulk") == 1


FORWARD = {
    "reschedule": lambda id: Message.objects.filter(pk=id).reschedule(run_after=0),
    "run_now": Message.objects.run_now,
}


@pytest.mark.parametrize("bring_forward", FORWARD)
@pytest.mark.parametrize(("content_type", "left"), [(None, 60), (CELERY, WEEK + 60)])
def test_time_to_live_moves_forward_unless_it_is_celerys(bring_forward, content_type, left):
    message = enqueue("jobs", b"{}", delay=WEEK, ttl=60, content_type=content_type)

    FORWARD[bring_forward](message.pk)

    assert seconds_until("expires_at") == left


@pytest.mark.parametrize("bring_forward", FORWARD)
@pytest.mark.parametrize("counts", [True, False])
def test_retry_that_is_brought_forward_keeps_its_expiry(bring_forward, counts):
    message = enqueue_and_claim("jobs", ttl=60)
    message.abandon(delay=50)
    if not counts:
        execute(connection, "UPDATE mqlite_messages SET delivery_count = 0, uncounted_retries = 1")

    FORWARD[bring_forward](message.pk)

    assert seconds_until("expires_at") == 60


@pytest.mark.parametrize("limit", [None, 60])
@pytest.mark.parametrize("waited", [1, 120])
def test_repeat_replaces_a_postponed_message_and_keeps_its_time(clock, limit, waited):
    options = {"unique_key": "k", "debounce": 5, "debounce_max": limit, "ttl": 10}
    enqueue("jobs", "first", **options)
    Message.objects.all().postpone("1h")
    clock.advance(waited)

    enqueue("jobs", "second", **options)

    assert (seconds_until(), seconds_until("expires_at")) == (HOUR - waited, HOUR - waited + 10)
    clock.advance(HOUR - waited)
    activate()
    assert claim_one("jobs").data == "second"


def test_repeat_does_not_bring_a_postponed_retry_forward(clock):
    first = enqueue("jobs", 1, unique_key="k", debounce=5)
    clock.advance(5)
    activate()
    claim_one("jobs").abandon(delay=10)
    Message.objects.all().postpone("1h")

    enqueue("jobs", 2, unique_key="k", debounce=5)

    assert seconds_until(pk=first.pk) == HOUR


@pytest.fixture
def awaits_token(make_queue):
    """A message that is scheduled for the next token of its key, in an hour."""
    make_queue("keyed", rate_per_key="1/h")
    _, message = Message.objects.enqueue_many("keyed", [0, 1], limit_key="k", ttl=2 * HOUR)
    claim_one("keyed").complete()
    assert (claim_ids("keyed"), claim_ids("keyed"), seconds_until()) == ([], [], HOUR)
    return message


def test_wait_for_a_token_does_not_replace_a_postponement(clock, awaits_token):
    assert Message.objects.all().postpone("30m") == 1

    Queue.objects.configure("keyed", rate_per_key="100/s")
    clock.advance(1_799)
    activate()
    assert claim_ids("keyed") == []


def test_end_of_a_wait_for_a_token_does_not_shorten_the_time_to_live(awaits_token):
    Message.objects.all().reschedule(run_after=0)

    assert seconds_until("expires_at") == 2 * HOUR


def test_follower_whose_wait_outlasts_its_time_to_live_does_not_expire_at_once():
    head, follower = Message.objects.enqueue_many("jobs", [0, 1], group_id="a", ttl=5)
    claim_as_worker("jobs")
    Message.objects.discard(head.pk)
    assert (claim_ids("jobs"), state_of(follower)) == ([], "scheduled")

    Message.objects.run_now(follower.pk)

    assert seconds_until("expires_at", pk=follower.pk) == 5


def test_retry_does_not_keep_the_time_of_a_token(make_queue, awaits_token):
    make_queue("fair", fair=True)
    Message.objects.all().discard()

    Message.objects.all().retry(discarded=True, into="fair")

    assert len(claim_ids("fair")) == 1
