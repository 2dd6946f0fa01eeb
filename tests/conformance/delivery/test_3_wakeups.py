"""An operation wakes the workers if a message may have become claimable, and otherwise does not."""

from functools import partial

import pytest
from django.db import connection

from django_mqlite import enqueue, enqueue_many
from django_mqlite.message import CELERY, TASK
from django_mqlite.models import Message
from django_mqlite.queue.delivery.cancellation_leases import end_cancellations
from django_mqlite.queue.delivery.claim import of_leases, settle_and_claim
from django_mqlite.queue.delivery.continuations import replacing_completion
from django_mqlite.queue.delivery.settle import NotStarted, Settlement, settle_each
from django_mqlite.queue.limits.turns import recall
from django_mqlite.transactions.notifier import BY_VENDOR
from django_mqlite.types import Abandonment, Completion, Deferral, NewMessage
from tests.support.operations import claim_as_worker, claim_ids, claim_one

pytestmark = pytest.mark.django_db(transaction=True)

DONE = Completion()
WORKERS, WAITERS, NOBODY = {"workers"}, {"waiters"}, set()


@pytest.fixture
def woken_by(monkeypatch):
    """Call a function, and return the kinds of processes that it has notified."""

    def call(function, *arguments, **options):
        woken, vendor = set(), BY_VENDOR[connection.vendor]
        monkeypatch.setattr(vendor, "is_awaited", lambda _: True)
        monkeypatch.setattr(vendor, "notify", lambda _: woken.update(WORKERS))
        monkeypatch.setattr(vendor, "notify_results", lambda _: woken.update(WAITERS))
        function(*arguments, **options)
        return woken

    return call


def as_worker(message, outcome):
    settle_and_claim("default", [Settlement(message, outcome)], [], limit=1, worker="w")


def by_lease(message, outcome):
    Message.objects.settle_leases([message.lease], outcome)


@pytest.mark.parametrize("settle", [as_worker, by_lease])
@pytest.mark.parametrize(
    ("options", "fields", "outcome", "woken"),
    [
        ({}, {}, DONE, NOBODY),
        ({}, {}, Deferral(), NOBODY),
        ({}, {}, Abandonment(), WORKERS),
        ({}, {}, NotStarted(), WORKERS),
        ({}, {"group_id": "g"}, DONE, WORKERS),
        ({"rate": "9/s"}, {}, DONE, NOBODY),
        ({"max_in_flight": 1}, {}, DONE, WORKERS),
        ({"max_in_flight_per_key": 1}, {"limit_key": "k"}, DONE, WORKERS),
        ({}, {"content_type": TASK}, DONE, WAITERS),
        ({}, {"content_type": CELERY}, replacing_completion(b"", []), WAITERS),
        ({}, {"content_type": TASK}, replacing_completion(b"", [NewMessage("jobs", b"")]), WORKERS),
    ],
)
def test_settle_wakes_those_who_wait(make_queue, woken_by, settle, options, fields, outcome, woken):
    make_queue("jobs", **options)
    enqueue("jobs", NewMessage("jobs", b"{}", **fields))
    (message,) = claim_as_worker("jobs")

    assert woken_by(settle, message, outcome) == woken


def test_recovered_claim_may_have_filled_a_limit(queue, woken_by):
    enqueue("jobs", 1)
    (message,) = of_leases("default", [claim_one("jobs").lease])

    assert woken_by(message.complete) == WORKERS


@pytest.mark.parametrize("activate", [Message.objects.run_now, lambda id: recall("default", id)])
def test_message_that_is_made_due_wakes_workers_once(queue, woken_by, activate):
    message = enqueue("jobs", 1, delay=60)

    assert [woken_by(activate, message.pk) for _ in range(2)] == [WORKERS, NOBODY]


def test_bulk_enqueue_and_replacement_wake_workers(queue, woken_by):
    assert woken_by(enqueue_many, "jobs", [1, 2], unique_key="k", debounce=9) == WORKERS
    assert woken_by(enqueue, "jobs", 3, unique_key="k", debounce=1) == WORKERS


def test_reserved_token_wakes_the_reaper(make_queue, clock, woken_by):
    make_queue("jobs", rate_per_key="1/h")
    enqueue_many("jobs", [1, 2], limit_key="k")

    assert woken_by(claim_ids, "jobs") == WORKERS


def test_follower_of_a_discarded_call_wakes_workers_twice(queue, woken_by):
    enqueue_many("jobs", [1, 2], group_id="g")
    (message,) = claim_as_worker("jobs")
    Message.objects.discard(message.pk)

    assert woken_by(claim_ids, "jobs") == WORKERS
    assert woken_by(end_cancellations, "default", [message.claimed_token]) == WORKERS


def test_end_of_a_task_wakes_waiters_beside_a_continuation(queue, woken_by):
    enqueue_many("jobs", [NewMessage("jobs", b"{}", TASK)] * 2)
    first, second = Message.objects.claim("jobs", limit=2)
    continued = replacing_completion(b"", [NewMessage("jobs", b"")])
    deliveries = [(first.lease, DONE, None), (second.lease, continued, None)]

    assert woken_by(partial(settle_each, "default"), deliveries) == WORKERS | WAITERS
