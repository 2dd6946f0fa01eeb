"""A saga, a chord and a batch, from their start to their end."""

from datetime import timedelta

import pytest
from django.tasks import task

from django_mqlite import Reject
from django_mqlite.models import DeadLetter
from django_mqlite.testing import drain
from django_mqlite.workflows import (
    Call,
    Cancelled,
    StepFailed,
    WaitTimeout,
    batch,
    cancel,
    send,
    workflow,
)

pytestmark = pytest.mark.sample

done = []
broken = set()


@pytest.fixture(autouse=True)
def _forget():
    done.clear()
    broken.clear()


def note(name):
    if name in broken:
        raise Reject("Broken")
    done.append(name)
    return name


@task
def ship(parcel):
    return note(f"ship {parcel}")


@workflow
def fulfill(flow, order_id):
    flow.step("charge", note, f"charge {order_id}")
    try:
        parcel = flow.wait("packed", timeout=timedelta(days=2))
        flow.call("ship", Call(ship, parcel))
    except StepFailed, WaitTimeout, Cancelled:
        flow.step("refund", note, "refund")
        raise
    flow.sleep("pause", timedelta(days=7))
    return flow.atomic_step("review", note, "review")


@workflow
def ship_all(flow, parcels):
    return flow.gather("ship", [Call(ship, parcel) for parcel in parcels])


@task(takes_context=True)
def split(context, parcels):
    context.batch.add(Call(ship, parcel) for parcel in parcels)


@task(takes_context=True)
def report(context):
    return [context.batch.succeeded, context.batch.failed]


def test_saga_takes_a_week(clock):
    run = fulfill.enqueue(1)
    drain(raise_errors=True)
    assert send(run.id, "packed", 7)
    drain(raise_errors=True)
    assert done == ["charge 1", "ship 7"]

    clock.advance(timedelta(days=7))
    drain(raise_errors=True)

    run.refresh()
    assert (run.return_value, done) == ("review", ["charge 1", "ship 7", "review"])


@pytest.mark.parametrize("reason", ["WaitTimeout", "Cancelled", "StepFailed"])
def test_saga_compensates(clock, reason):
    broken.add("ship 7")
    run = fulfill.enqueue(1)
    drain()

    match reason:
        case "WaitTimeout":
            clock.advance(timedelta(days=2))
        case "Cancelled":
            cancel(run)
        case "StepFailed":
            send(run, "packed", 7)
    drain()

    assert done == ["charge 1", "refund"]
    assert DeadLetter.objects.get(message_id=run.id).dead_letter_reason == reason


def test_redriven_chord_repeats_only_its_failed_child():
    broken.add("ship 2")
    run = ship_all.enqueue([1, 2, 3])
    drain()

    broken.clear()
    DeadLetter.objects.redrive([run.id])
    drain(raise_errors=True)

    run.refresh()
    assert run.return_value == ["ship 1", "ship 2", "ship 3"]
    assert done == ["ship 1", "ship 3", "ship 2"]


def test_batch_counts_added_and_nested_members():
    broken.add("ship 2")
    calls = [Call(ship, 1), Call(split, [2, 3]), Call(ship_all, []), Call(ship_all, [4])]
    result = batch(calls, then=Call(report))
    assert (result.batch.total, result.batch.pending) == (4, 4)

    drain()

    result.refresh()
    assert result.return_value == [5, 1]
    assert (result.batch.total, result.batch.pending) == (6, 0)


def test_discarded_batch_without_a_callback_discards_its_members():
    result = batch([Call(ship.using(run_after=60), 1)])

    result.discard()
    drain()

    result.refresh()
    assert (result.status, result.batch.failed, done) == ("FAILED", 1, [])
