"""Each operation of a delivery repeats a cancelled transaction, and explains common errors."""

import pytest
from django.core.exceptions import SynchronousOnlyOperation
from django.db import IntegrityError, InternalError, connection, transaction

from django_mqlite import enqueue
from django_mqlite.exceptions import MessageReferenced
from django_mqlite.models import Message
from django_mqlite.queue.delivery.claim import settle_and_claim
from django_mqlite.queue.delivery.settle import Settlement, settle_message
from django_mqlite.queue.delivery.under_lease import commit
from django_mqlite.queue.sending.idempotency import enqueue_once
from django_mqlite.transactions import TransactionConflict, write_transaction
from django_mqlite.transactions.rollbacks import write_despite_rollback
from django_mqlite.types import Completion
from tests.support.engines import execute
from tests.support.operations import enqueue_and_claim

messages, DONE = Message.objects, Completion()

DELETING = {
    "claim_and_delete": lambda m: messages.claim_and_delete("jobs"),
    "complete_many": lambda m: messages.complete_many([m]),
    "settle": lambda m: settle_message(messages.database, m, DONE),
    "settle_leases": lambda m: messages.settle_leases([m.lease], DONE),
    "settle_and_claim": lambda m: settle_and_claim(
        messages.database, [Settlement(m, DONE)], [], limit=1, worker="w"
    ),
}
OPERATIONS = DELETING | {
    "claim": lambda m: messages.claim("jobs"),
    "claim_deferred": lambda m: messages.claim_deferred("jobs", [m.pk]),
    "commit": lambda m: commit(Settlement(m, DONE)),
    "enqueue": lambda m: messages.enqueue("jobs", 1),
    "enqueue_many": lambda m: messages.enqueue_many("jobs", [1, 2]),
    "enqueue_once": lambda m: enqueue_once(
        "default", "jobs", lambda: enqueue("jobs", 1), key="k", data_sha256=""
    ),
    "release": lambda m: messages.release(m.pk, seen=m.lease_fingerprint),
    "renew_many": lambda m: messages.renew_many([m]),
    "run_now": lambda m: messages.run_now(m.pk),
}


def call_with_error(name, error):
    """Call the operation, and fail its first statement on messages."""
    message, errors = enqueue_and_claim("jobs"), [error]

    def execute(run, sql, *arguments):
        if errors and ("mqlite_messages" in sql or "mqlite_enqueue" in sql):
            raise errors.pop()
        return run(sql, *arguments)

    with connection.execute_wrapper(execute):
        OPERATIONS[name](message)
    assert not errors


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("name", OPERATIONS)
def test_cancelled_transaction_is_repeated(queue, monkeypatch, name):
    monkeypatch.setattr("django_mqlite.queue.support.decorator.MAX_PAUSE", 0)

    call_with_error(name, TransactionConflict("deadlock detected"))


@pytest.mark.parametrize("name", DELETING)
def test_foreign_key_that_prevents_a_deletion_is_explained(queue, name):
    with pytest.raises(MessageReferenced):
        call_with_error(name, IntegrityError("FOREIGN KEY constraint failed"))


@pytest.mark.parametrize("name", [name for name in OPERATIONS if hasattr(messages, f"a{name}")])
def test_call_in_an_event_loop_names_the_async_twin(queue, name):
    with pytest.raises(SynchronousOnlyOperation, match=f"await a{name}"):
        call_with_error(name, SynchronousOnlyOperation())


@pytest.mark.postgresql_only("raises an error of the server")
def test_internal_error_of_the_server_keeps_its_class(transactional_db):
    with pytest.raises(InternalError, match="data_corrupted"), write_transaction("default"):
        execute(connection, "DO $$ BEGIN RAISE data_corrupted; END $$")


def test_failed_write_after_a_rollback_hides_neither_error_nor_writes(
    transactional_db, queue, caplog
):
    @transaction.atomic
    def view():
        write_despite_rollback("default", lambda: enqueue("absent", 1), only_at_end=True)
        write_despite_rollback("default", lambda: enqueue("jobs", 2))
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        view()

    assert messages.get().data == 2
    assert "could not be stored again" in caplog.text
