"""1.1 With autocommit off, the caller commits or rolls back the changes of an operation."""

import pytest
from django.db import transaction

from django_mqlite import Draft, enqueue, enqueue_many
from django_mqlite.models import DeadLetter, Message, Queue
from tests.support.operations import dead_letter

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.rule("1.1")]

OPERATIONS = {
    "enqueue": lambda dead: enqueue("jobs", None),
    "enqueue in a group": lambda dead: enqueue("jobs", None, group_id="g"),
    "enqueue_many": lambda dead: enqueue_many("jobs", [1, Draft(2)]),
    "redrive": lambda dead: DeadLetter.objects.redrive([dead.pk]),
    "purge": lambda dead: DeadLetter.objects.purge([dead.pk]),
    "pause": lambda dead: Queue.objects.get(name="jobs").pause(),
}


@pytest.fixture
def manual(db):
    transaction.set_autocommit(False)
    yield
    transaction.rollback()
    transaction.set_autocommit(True)


@pytest.mark.parametrize("operation", OPERATIONS)
@pytest.mark.parametrize("commit", [True, False])
def test_operation_joins_a_transaction_that_the_caller_began_by_hand(
    clock, queue, request, operation, commit
):
    dead = dead_letter("jobs")
    before = list(Message.objects.values()), list(Queue.objects.values())
    request.getfixturevalue("manual")

    OPERATIONS[operation](dead)
    transaction.commit() if commit else transaction.rollback()

    after = list(Message.objects.values()), list(Queue.objects.values())
    assert (after != before) == commit
