"""A handler whose hooks have to follow its completion lets the worker's loop commit it."""

import threading

import pytest
from django.db import connection

from django_mqlite import enqueue_many
from django_mqlite.exceptions import LockLost
from django_mqlite.models import Message
from django_mqlite.monitoring.statistics.delivery_stats import counted_deliveries, delivery_totals
from django_mqlite.queue.delivery.settle import Settlement
from django_mqlite.queue.delivery.under_lease import commit
from django_mqlite.worker.running.result import COMPLETION
from tests.support.operations import state_of
from tests.support.steps import run_handler

pytestmark = pytest.mark.django_db(transaction=True)


def test_completion_is_committed_first_and_needs_no_connection_of_the_handler(queue):
    enqueue_many("jobs", range(3))
    seen, together = [], threading.Barrier(3)

    def complete(message):
        together.wait(60)
        commit(Settlement(message, COMPLETION))
        seen.append((connection.connection is None, state_of(message)))

    assert run_handler(complete, threads=3).code == 0

    assert seen == [(True, "gone")] * 3
    assert delivery_totals(counted_deliveries("default"), "jobs").by_outcome["completed"] == 3


def test_handler_learns_that_its_lease_has_ended(queue):
    message, errors = Message.objects.enqueue("jobs", None), []

    def complete_too_late(message):
        Message.objects.discard(message.pk)
        with pytest.raises(LockLost) as error:
            commit(Settlement(message, COMPLETION))
        errors.append(error.value.verb)

    run_handler(complete_too_late)

    assert (errors, state_of(message)) == (["complete"], "dead_lettered")
