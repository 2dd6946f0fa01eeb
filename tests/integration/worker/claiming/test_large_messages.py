"""Claims and running messages are limited by their real bytes, whatever MAX_BODY_BYTES is."""
# ruff: noqa: F811 - fixtures of another module

import pytest

from django_mqlite.message.mail import MAIL
from django_mqlite.models import Message, Queue
from django_mqlite.queue.delivery.claim import settle_and_claim
from django_mqlite.queue.delivery.scan_positions import ScanPositions
from django_mqlite.store.base.rules import LARGE_BYTES
from django_mqlite.types import NewMessage
from django_mqlite.worker.claiming import large_messages
from tests.integration.worker.claiming.test_consumer import (  # noqa: F401 - fixtures
    ids,
    make_consumer,
    poll_until_idle,
    pool,
    shutdown,
)
from tests.support.transactions import another_connection

pytestmark = pytest.mark.django_db(transaction=True)

SIZES = {"s": 1, "L": LARGE_BYTES + 1}

each_kind_of_queue = pytest.mark.parametrize(
    "options", [{}, {"max_in_flight": 8}, {"fair": True}], ids=["plain", "limited", "fair"]
)


def store(sizes, queue="jobs", **columns):
    """Store a small message for each "s" and a large one for each "L"; return their ids."""
    columns = {"content_type": "application/octet-stream", **columns}
    new = [NewMessage(queue, bytes(SIZES[size]), **columns) for size in sizes]
    return [Message.objects.enqueue(queue, message).pk for message in new]


def row_of(id):
    """Return the columns that a claim changes."""
    columns = ("state", "delivery_count", "errors", "lock_token", "locked_by", "locked_until")
    return Message.objects.values(*columns).get(pk=id)


def claim_as_worker(*queues, **options):
    return settle_and_claim("default", [], queues, limit=8, worker="w", **options)[1]


@pytest.fixture
def consumer(queue, make_queue, make_consumer, pool, monkeypatch):
    """An idle consumer with eight slots, which has room for two large messages."""
    monkeypatch.setattr(large_messages, "MAX_RUNNING_BYTES", 2 * LARGE_BYTES)
    pool.threads = 8
    make_queue("other")
    consumer = make_consumer(queues=("jobs", "other"))
    poll_until_idle(consumer)
    return consumer


def wake(consumer):
    """Poll as after a notification, until the consumer waits."""
    consumer._queues.expect_messages()
    consumer._waits.was_woken = True
    consumer.poll()
    consumer._waits.was_woken = False
    poll_until_idle(consumer)


@each_kind_of_queue
@pytest.mark.parametrize("operation", ["claim", "claim_and_delete"])
def test_large_message_over_max_bytes_is_the_last_one(queue, options, operation):
    Queue.objects.configure("jobs", **options)
    stored = store("sLsLLsL")

    claimed = getattr(Message.objects, operation)("jobs", limit=7, max_bytes=3 * LARGE_BYTES)

    assert ids(claimed) == stored[:5]
    assert Message.objects.filter(state="active", delivery_count=0).count() == 2


def test_large_message_ends_a_statement_in_the_order_of_priorities(queue):
    store("s")
    (large,), (urgent,) = store("L", priority=1), store("s", priority=2)

    assert ids(claim_as_worker("jobs")) == [urgent, large]


@each_kind_of_queue
@pytest.mark.parametrize("declined", [set(), {"other"}], ids=["alone", "beside a limited queue"])
def test_large_message_ends_the_transaction_of_a_worker(queue, make_queue, options, declined):
    Queue.objects.configure("jobs", **options)
    make_queue("other")
    small, large, *later = store("sLLs") + store("s", "other")
    before = [row_of(id) for id in later]
    positions = ScanPositions()
    positions.modes.record_declined(declined)

    claimed = claim_as_worker("jobs", "other", positions=positions)

    assert [(m.pk, len(m.body)) for m in claimed] == [(small, 1), (large, SIZES["L"])]
    assert [row_of(id) for id in later] == before


def test_large_message_does_not_prefetch_other_large_ones(queue):
    large, *_ = store("LLs")

    _, claimed = settle_and_claim("default", [], ["jobs"], limit=1, worker="w", prefetch=4)

    assert ids(claimed) == [large]


@pytest.mark.postgresql_only("only a round trip claims messages that it has to give back")
def test_message_stays_claimed_while_a_transaction_holds_its_group(make_queue):
    make_queue("jobs", ordering_mode="group_fifo")
    first, held, free = (store("L", group_id=group)[0] for group in "abc")

    with another_connection() as other:
        other.execute("BEGIN")
        other.execute(
            "SELECT mqlite_lock_line(queue, line) FROM mqlite_messages WHERE group_id = 'b'"
        )
        claimed = claim_as_worker("jobs")

    assert [(m.pk, len(m.body)) for m in claimed] == [(first, SIZES["L"]), (held, SIZES["L"])]
    assert ids(claim_as_worker("jobs")) == [free]


@each_kind_of_queue
def test_small_messages_pass_the_large_ones_that_have_to_wait(consumer, pool, options):
    Queue.objects.configure("jobs", **options)
    first, second, third, fourth = store("LLLL")
    # A fair queue keeps the order within a key.
    (small,) = store("s", limit_key="other" if "fair" in options else None)
    waiting, other = store("Ls", "other")

    wake(consumer)
    assert sorted(pool.running_ids) == [first, second, small, other]

    pool.end(pool.running[0])
    poll_until_idle(consumer)
    assert sorted(pool.running_ids) == [second, third, small, other]
    assert [row_of(id)["delivery_count"] for id in (third, fourth, waiting)] == [1, 0, 0]


def test_large_message_is_settled_in_a_transaction_without_a_claim(consumer, pool):
    failing, running, waiting = store("LLL")
    wake(consumer)
    pool.end(pool.running[0], ValueError("no"))

    assert consumer.poll() == 0
    assert (row_of(failing)["state"], pool.running_ids) == ("scheduled", [running])

    consumer.poll()
    assert pool.running_ids == [running, waiting]


@pytest.mark.parametrize(("content_type", "count"), [("text/plain", 4), (MAIL, 2)])
def test_only_mail_is_limited_within_max_body_bytes(consumer, pool, settings, content_type, count):
    settings.MQLITE = {"MAX_BODY_BYTES": 2 * LARGE_BYTES}
    stored = store("LLLL", content_type=content_type)

    wake(consumer)

    assert pool.running_ids == stored[:count]
