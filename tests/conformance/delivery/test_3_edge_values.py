"""The smallest and the unknown values of the arguments of a delivery's operations."""

import math

import pytest
from django.db import connection

from django_mqlite import enqueue_many
from django_mqlite.limits import Quota, Rate, Rates
from django_mqlite.limits.quota import Slice
from django_mqlite.models import Message
from django_mqlite.queue.delivery import claim_rows
from django_mqlite.queue.delivery.leases import renew_leases
from django_mqlite.types import Abandonment, Completion
from tests.support.engines import execute
from tests.support.operations import enqueue_and_claim, row_of

pytestmark = pytest.mark.usefixtures("queue")


def test_unknown_message_id_is_neither_activated_nor_released():
    assert Message.objects.run_now("unknown") is False
    assert Message.objects.release("unknown", seen="") is False


@pytest.mark.parametrize("field", ["queue", "lock_token"])
def test_lease_with_an_empty_text_is_not_held(field):
    lease = enqueue_and_claim("jobs").lease._replace(**{field: ""})

    assert Message.objects.settle_leases([lease], Completion()) == [False]


@pytest.mark.parametrize(
    "call",
    [
        lambda lease, ms: Message.objects.settle_leases([lease], Completion(retain_ms=ms)),
        lambda lease, ms: Message.objects.settle_leases([lease], Abandonment(delay_ms=ms)),
        lambda lease, ms: renew_leases("default", [lease], at_least_ms=ms),
    ],
    ids=["retention", "delay", "renewal"],
)
def test_shortest_duration_is_zero(call):
    lease = enqueue_and_claim("jobs").lease

    with pytest.raises(ValueError, match="_ms"):
        call(lease, -1)

    assert any(call(lease, 0))


@pytest.mark.parametrize("result", ["{", 7])
def test_result_must_be_json_text(result):
    with pytest.raises(ValueError, match="JSON text"):
        Message.objects.settle_leases([], Completion(result=result))


@pytest.mark.parametrize(
    ("first", "seconds", "second", "is_written"),
    [
        (0.1, 0.999, 0.2, False),
        (0.1, 1, 0.2, True),
        (0.1, -1, 0.2, True),
        (0.1, 0, 1.5, True),
        (1, 0, 1, True),
        (1, 0, 1.5, False),
        (math.nan, 0, 1.5, True),
    ],
)
def test_progress_is_throttled_except_at_its_end(clock, first, seconds, second, is_written):
    message = enqueue_and_claim("jobs")
    message.set_progress(first, "first")
    clock.advance(seconds)

    message.set_progress(second, "second")

    assert row_of(message)["progress"]["text"] == ("second" if is_written else "first")


def test_consumer_without_leases_leaves_one_receipt_a_second(clock, monkeypatch):
    monkeypatch.setattr(claim_rows, "_receipts", {})
    enqueue_many("jobs", range(5))
    Message.objects.claim("jobs")
    counts = []

    for seconds in (5, 0.999, 0.001, -2, 9):
        clock.advance(seconds)
        Message.objects.claim_and_delete("jobs")
        counts += execute(connection, "SELECT count(*) FROM mqlite_settlement_receipts")[0]

    assert counts == [1, 1, 2, 3, 3]


@pytest.mark.parametrize(("taken_at", "left"), [(4_989, 0), (4_990, 1), (5_000, 1), (5_001, 0)])
def test_refund_needs_the_slice_of_its_claim(taken_at, left):
    rates = Rates([Rate(count=2, period_ms=1_000)])
    used = Quota(rates, at=5_000, slices=[Slice(4_990, 5_000, 2, 2)])

    assert used.without_start(taken_at, 1).tokens == left


def test_lease_is_renewed_without_options():
    lease = enqueue_and_claim("jobs").lease

    assert list(renew_leases("default", [lease])) == [lease]
