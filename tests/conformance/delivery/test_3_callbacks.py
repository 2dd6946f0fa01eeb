"""A committed settle updates its instance, and makes its calls and further writes once."""

from unittest.mock import Mock, call

import pytest
from django.db import connections

from django_mqlite import QueueNotFound, enqueue, enqueue_many, signals
from django_mqlite.message import TASK
from django_mqlite.models import Message
from django_mqlite.queue.delivery.claim import settle_and_claim
from django_mqlite.queue.delivery.round_trip import mark_successors
from django_mqlite.queue.delivery.settle import NotStarted, Settlement, settle_each, settle_message
from django_mqlite.store import for_connection
from django_mqlite.store.base.rules import MAX_ERRORS
from django_mqlite.store.settle.continuations import BatchedWrite, Continuation
from django_mqlite.types import Abandonment, Completion, Deferral, NewMessage, Rejection
from tests.support.operations import claim_as_worker, enqueue_and_claim, overwrite, row_of, state_of

pytestmark = pytest.mark.django_db(transaction=True)

REJECTED = Rejection(reason="Broken", description="")


def settle_together(*settlements):
    return settle_and_claim("default", settlements, [], limit=1, worker="w")[0]


@pytest.fixture
def receive(request):
    def connect(signal, function):
        signal.connect(function, weak=False)
        request.addfinalizer(lambda: signal.disconnect(function))

    return connect


@pytest.mark.parametrize("has_receiver", [False, True])
def test_callbacks_are_batched_unless_signals_come_between(queue, receive, has_receiver):
    enqueue_many("jobs", [1, 2])
    (first, second), calls = claim_as_worker("jobs", 2), Mock()
    for message in (first, second):
        message.delivery.ending.follow_with(calls)
    if has_receiver:
        receive(signals.message_completed, lambda id, **_: calls(id))

    for _ in range(2):
        assert Message.objects.complete_many([first, second]) == [True, True]

    expected = [first.pk, [first], second.pk, [second]] if has_receiver else [[first, second]]
    assert calls.mock_calls == list(map(call, expected))


def test_signal_of_a_settled_lease_describes_its_message(queue, receive):
    message, facts = enqueue_and_claim("jobs", subject="s", message_id="m"), {}
    receive(signals.message_deferred, lambda **received: facts.update(received))

    Message.objects.settle_leases([message.lease], Deferral())

    names = ("sender", "id", "queue", "subject", "message_id", "delivery_count")
    assert [facts[name] for name in names] == [Message, message.pk, "jobs", "s", "m", 1]


@pytest.mark.parametrize("earlier", [0, MAX_ERRORS])
def test_reported_dead_letter_has_the_stored_errors(queue, monkeypatch, earlier):
    enqueue("jobs", NewMessage("jobs", b"{}", TASK))
    overwrite(Message.objects.all(), errors=[{"message": str(n)} for n in range(earlier)])
    (message,), error = claim_as_worker("jobs"), KeyError()
    monkeypatch.setattr(signals, "send_dead_letter_now", send := Mock())

    settle_message("default", message, REJECTED, error=error)

    failed = send.call_args.args[1]
    assert (failed.exception, failed.letter.errors) == (error, row_of(message)["errors"])


@pytest.mark.parametrize("is_held", [True, False])
def test_continuation_is_stored_once_and_only_under_its_lease(make_queue, clock, is_held):
    make_queue("jobs", retain_completed=60)
    message = enqueue_and_claim("jobs", b"old")
    write = BatchedWrite(lambda _, rows, now: [NewMessage("jobs", row) for row in rows], b"row")
    outcome = Continuation(body=b"new", successors=[NewMessage("jobs", b"next")], writes=[write])
    clock.advance(0 if is_held else 30)

    for _ in range(2):
        assert settle_together(Settlement(message, outcome)) == [is_held]

    bodies = [bytes(stored.body) for stored in Message.objects.order_by("pk")]
    assert bodies == ([b"new", b"next", b"row"] if is_held else [b"old"])


def test_refused_successor_undoes_the_completion(queue):
    message = enqueue_and_claim("jobs")

    with pytest.raises(QueueNotFound):
        settle_together(Settlement(message, Continuation(successors=[NewMessage("missing", b"")])))

    assert (message.state, state_of(message)) == ("locked", "locked")


def test_batch_answers_for_each_settlement(queue):
    done, failed = enqueue_and_claim("jobs"), enqueue_and_claim("jobs")
    unclaimed = enqueue("jobs", None)

    assert settle_together(*[Settlement(done, Completion())] * 2) == [True, True]
    assert settle_together(Settlement(unclaimed, Completion())) == [False]
    assert settle_together(Settlement(unclaimed, NotStarted())) == [False]
    assert settle_together(*(Settlement(m, Abandonment()) for m in (unclaimed, failed))) == [
        False,
        True,
    ]


def test_only_a_first_delivery_with_the_same_body_is_a_successor():
    claimed = [Message(body=b"next"), Message(body=b"next", errors=[]), Message(body=b"other")]
    outcome = Continuation(successors=[NewMessage("jobs", b"next")])

    mark_successors(claimed, [Settlement(Message(), outcome)])

    assert [message.delivery.claim.is_successor for message in claimed] == [True, False, False]


@pytest.mark.parametrize(
    ("outcomes", "is_locked_first"),
    [
        ([Deferral()], False),
        ([Completion(), Completion()], False),
        ([Completion(), Deferral()], True),
        ([NotStarted()], True),
    ],
)
def test_several_statements_lock_their_messages_first(
    queue, monkeypatch, outcomes, is_locked_first
):
    """Two batches that lock their rows one by one could deadlock on PostgreSQL."""
    deliveries = [(enqueue_and_claim("jobs").lease, outcome, None) for outcome in outcomes]
    store = for_connection(connections["default"])
    monkeypatch.setattr(store, "settle", spy := Mock(wraps=store.settle))

    assert all(settle_each("default", deliveries))
    assert (spy.mock_calls[0][0] == "lock_messages") is is_locked_first


def test_message_that_has_not_started_does_not_count():
    assert not Settlement(Message(), NotStarted(delay_ms=1)).counts


def test_task_that_is_rejected_by_its_lease_is_reported(queue, receive):
    message, ids = enqueue_and_claim("jobs", NewMessage("jobs", b"{}", TASK)), []
    receive(signals.message_dead_lettered, lambda id, **_: ids.append(id))

    settle_each("default", [(message.lease, REJECTED, "failed")])

    assert ids == [message.pk]


def test_first_attempt_of_a_settle_does_not_check_its_row(queue, monkeypatch):
    leases = for_connection(connections["default"]).leases
    monkeypatch.setattr(leases, "leases_in_use", Mock(side_effect=AssertionError))

    assert settle_together(Settlement(enqueue_and_claim("jobs"), Deferral())) == [True]
