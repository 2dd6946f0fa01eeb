"""Refunds, pauses and own limits beside other transactions."""

import pytest

from django_mqlite import enqueue_many
from django_mqlite.models import Message, Queue
from django_mqlite.queue.delivery.claim import settle_and_claim
from django_mqlite.queue.delivery.settle import NotStarted, Settlement
from django_mqlite.queue.limits.turns import admit_dirty_keys
from django_mqlite.types import Abandonment
from tests.support.operations import claim_as_worker, claim_ids, give_back
from tests.support.sessions import Caller

pytestmark = [
    pytest.mark.postgresql_only("SQLite has one writer at a time"),
    pytest.mark.django_db(transaction=True),
    pytest.mark.rule("17.4"),
]


@pytest.fixture(params=["rate", "rate_per_key"])
def unstarted(request, clock):
    Queue.objects.create_queue("jobs", fair=True, **{request.param: "3/h"})
    enqueue_many("jobs", range(6), limit_key="a")
    return claim_as_worker("jobs")[0]


def take_two_tokens():
    assert len(Message.objects.claim_and_delete("jobs", limit=2)) == 2


def test_refund_does_not_overwrite_an_open_claim(unstarted):
    claimer, worker = Caller(), Caller()
    claimer.inside(take_two_tokens)

    worker.start(lambda: give_back(unstarted))
    worker.wait_for_lock()
    claimer.commit()

    assert worker.end() == [True]
    assert claim_ids("jobs") == [unstarted.pk]


def test_refund_is_postponed_after_a_lock_timeout(unstarted):
    settlements, claimer = [Settlement(unstarted, NotStarted(), skips_row_in_use=True)], Caller()
    claimer.inside(take_two_tokens)

    during, _ = settle_and_claim("default", settlements, [], limit=0, worker="w1")
    claimer.commit()
    after, _ = settle_and_claim("default", settlements, [], limit=0, worker="w1")

    assert (during, after) == ([None], [True])
    assert claim_ids("jobs") == [unstarted.pk]


@pytest.mark.rule("17.14")
def test_request_waits_for_an_open_pause_and_keeps_it(queue, clock):
    enqueue_many("jobs", range(2))
    retry = Abandonment(delay_ms=1_000, pause="queue")
    settlements = [Settlement(claim_as_worker("jobs")[0], retry, skips_row_in_use=True)]
    operator = Caller()
    operator.inside(lambda: Queue.objects.get().pause(reason="unpaid"))

    during, _ = settle_and_claim("default", settlements, [], limit=0, worker="w1")
    operator.commit()
    after, _ = settle_and_claim("default", settlements, [], limit=0, worker="w1")

    assert (during, after) == ([None], [True])
    assert [pause.until for pause in Queue.objects.get().pauses()] == [None, clock.ms + 1_000]


@pytest.mark.rule("27.7")
def test_reaper_finds_a_message_that_committed_after_the_first_pause(queue):
    enqueue_many("jobs", range(100), limit_key="a")
    sender = Caller()
    sender.inside(lambda: enqueue_many("jobs", range(2), limit_key="b"))
    queue.pause(key="a")
    sender.commit()

    admit_dirty_keys("default", limit=9)

    assert len(claim_ids("jobs")) == 2


@pytest.mark.rule("27.13")
def test_unchanged_limit_or_pause_stops_no_claim(queue):
    Queue.objects.configure_key("jobs", "a", max_in_flight=3)
    enqueue_many("jobs", range(1), limit_key="b")
    request = Caller()
    request.inside(lambda: Queue.objects.configure_key("jobs", "a", max_in_flight=3))
    request.inside(lambda: queue.resume(key="a"))

    claimed = claim_as_worker("jobs")

    request.commit()
    assert len(claimed) == 1
