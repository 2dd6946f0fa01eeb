"""Code of a user, which mypy checks (test_types.py). It is never imported."""

from datetime import timedelta
from typing import Any, assert_type

from django.db import transaction

from django_mqlite import Draft, DuplicateConflict, Reject, enqueue, enqueue_many, handler, publish
from django_mqlite.conf import sqlite_options
from django_mqlite.models import DeadLetter, Message, Queue, Subscription
from django_mqlite.task_backend import task_options
from django_mqlite.types import BulkCount, Lease, QueueStats
from django_mqlite.workflows import Call, Flow, StepFailed, batch, cancel, workflow
from django_mqlite.workflows import send as send_event

OPTIONS: dict[str, Any] = sqlite_options(synchronous="NORMAL")


@handler("emails", timeout=timedelta(minutes=1))
def send(message: Message) -> None:
    assert_type(message.data, Any)
    assert_type(message.lease, Lease | None)
    assert_type(message.duplicate, bool)
    raise Reject("UnknownCustomer", f"of message {message.pk}")


@handler("reports")
async def report(message: Message) -> str:
    return str(message.data)


def charge(order: int, *, key: str) -> float:
    return order / len(key)


@workflow
def ship(flow: Flow, order: int) -> None:
    flow.sleep("pause", timedelta(days=order))


@workflow(priority=5)
@task_options(max_attempts=3)
def fulfill(flow: Flow, order: int) -> str | None:
    assert_type(flow.step("charge", charge, order, key=flow.idempotency_key("charge")), float)
    flow.atomic_step("wrong", charge, "17", key="")  # type: ignore[arg-type]
    try:
        assert_type(flow.gather("ship", (Call(ship, n) for n in range(order))), list[Any])
    except StepFailed as error:
        return error.outcomes[0].error
    return str(flow.wait("packed", timeout=60))


@workflow  # type: ignore[arg-type]
def without_flow(order: int) -> None: ...


def use_workflows() -> None:
    assert_type(fulfill.enqueue(17).return_value, str | None)
    run = fulfill.using(priority=1).enqueue(17)
    assert_type(send_event(run, "packed", {"parcel": 1}), bool)
    assert_type(cancel(run.id), bool)
    batch([Call(ship, 1)], then=Call(fulfill, order=2)).wait(60)


def use() -> None:
    with transaction.atomic():
        assert_type(enqueue("emails", {"to": 7}, delay=60, priority=1), Message)
    many = enqueue_many("emails", [{"to": 7}, Draft({"to": 8}, priority=5)], subject="hello")
    assert_type(many, list[Message | DuplicateConflict])
    assert_type(publish("orders", b"x", properties={"a": "b"}), list[Message])

    for message in Message.objects.claim("emails", limit=10, lock_duration=30):
        assert_type(message, Message)
        assert_type(message.complete(), None)
        message.abandon(delay=timedelta(seconds=3), error=ValueError("x"))
    assert_type(Message.objects.complete_many([]), list[bool])

    assert_type(DeadLetter.objects.redrive([1, 2], rate=0.5), BulkCount)
    assert_type(DeadLetter.objects.peek("emails"), list[DeadLetter])
    assert_type(Queue.objects.create_queue("emails", lock_duration=60), Queue)
    assert_type(Queue.objects.stats(), list[QueueStats])
    assert_type(Subscription.objects.subscribe("orders", "stock"), Subscription)


def misuse() -> None:
    enqueue("emails", 1, pirority=5)  # type: ignore[call-arg]
    enqueue("emails", 1, visible_at="tomorrow")  # type: ignore[arg-type]
    enqueue(17, 1)  # type: ignore[arg-type]
    Message.objects.claim("emails", limit="10")  # type: ignore[arg-type]
    handler("emails", atomic="yes")  # type: ignore[arg-type]
    assert_type(send, int)  # type: ignore[assert-type]
