"""An operation that repeats its transaction has the same arguments again, also from an iterator."""

import json
from functools import partial

import pytest
from django.db import connection

from django_mqlite import enqueue, publish
from django_mqlite.models import DeadLetter, Message, Subscription
from django_mqlite.queue.delivery.claim import settle_and_claim
from django_mqlite.transactions import TransactionConflict
from tests.support.operations import enqueue_and_claim

pytestmark = pytest.mark.django_db(transaction=True)


def failing_once(statement="SET state = 'locked'"):
    """Return a context in which the first statement with this text raises a conflict."""
    errors = [TransactionConflict("deadlock detected")]

    def execute(run, sql, *arguments):
        if errors and statement in sql:
            raise errors.pop()
        return run(sql, *arguments)

    return connection.execute_wrapper(execute)


def test_retried_claim_deferred_claims_the_ids_of_a_generator(queue):
    message = enqueue_and_claim("jobs", None)
    message.defer()

    with failing_once():
        claimed = Message.objects.claim_deferred("jobs", (id for id in [message.pk]))

    assert claimed == [message]


def test_retried_turn_of_a_worker_claims_from_the_queues_of_an_iterator(queue):
    message = enqueue("jobs", None)

    with failing_once():
        _, claimed = settle_and_claim("default", [], iter(["jobs"]), limit=1, worker="w")

    assert claimed == [message]


class ListEncoder(json.JSONEncoder):
    def default(self, value):
        return list(value)


@pytest.mark.parametrize("operation", ["enqueue", "publish", "redrive_with"])
def test_retried_operation_stores_the_data_of_an_iterator(queue, settings, operation):
    settings.MQLITE = {"ENCODER": f"{__name__}.ListEncoder"}
    Subscription.objects.subscribe("orders", "stock")
    dead = enqueue_and_claim("jobs", None)
    dead.reject("Broken")
    store = {
        "enqueue": partial(enqueue, "jobs"),
        "publish": partial(publish, "orders"),
        "redrive_with": partial(DeadLetter.objects.redrive_with, dead.pk),
    }[operation]

    with failing_once("INSERT INTO mqlite_messages"):
        store({"ids": iter([1, 2])})

    assert Message.objects.get(state="active").data == {"ids": [1, 2]}
