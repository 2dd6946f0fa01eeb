"""A refund of rate tokens while another transaction holds the row of the queue."""

import pytest

from django_mqlite import enqueue_many
from django_mqlite.models import Message, Queue
from django_mqlite.queue.delivery.claim import settle_and_claim
from django_mqlite.queue.delivery.settle import NotStarted, Settlement
from tests.support.operations import claim_as_worker, claim_ids, give_back
from tests.support.sessions import Caller

pytestmark = [
    pytest.mark.postgresql_only("SQLite has one writer at a time"),
    pytest.mark.django_db(transaction=True),
    pytest.mark.rule("17.4"),
]


@pytest.fixture(params=["rate", "rate_per_key"])
def unstarted(request, clock):
    Queue.objects.create_queue("jobs", fair=True, **{request.param: "30/9h"})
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
