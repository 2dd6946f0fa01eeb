"""Renewals and settles of a message whose row another transaction holds, and idle connections."""

import pytest
from django.db import OperationalError, connection, transaction

from django_mqlite import enqueue
from django_mqlite.models import Message, Queue
from django_mqlite.queue.delivery.cancellation_leases import end_cancellations, renew_cancellations
from django_mqlite.queue.delivery.claim import settle_and_claim
from django_mqlite.queue.delivery.leases import renew_leases
from django_mqlite.queue.delivery.settle import Settlement
from django_mqlite.queue.delivery.under_lease import commit, confirm_lease, retrying
from django_mqlite.timing import epoch_ms, now_ms
from django_mqlite.transactions import short_lock_waits
from django_mqlite.types import Completion
from tests.store.postgresql.round_trips import round_trip, states
from tests.support.operations import claim_as_worker, claim_one, overwrite, row_of
from tests.support.sessions import Caller

pytestmark = [
    pytest.mark.postgresql_only("SQLite has one lock for all writers"),
    pytest.mark.django_db(transaction=True),
]


@pytest.fixture
def message(queue):
    enqueue("jobs", None, group_id="g")
    return claim_as_worker("jobs")[0]


@pytest.fixture
def sender(message):
    """An open transaction that holds the message's group."""
    enqueue("jobs", None, group_id="g")
    caller = Caller()
    caller.inside(lambda: enqueue("jobs", None, group_id="g"))
    yield caller
    caller.roll_back()


def hold(session, table="mqlite_messages"):
    session.begin()
    session.sql(f"SELECT FROM {table} FOR UPDATE")


def test_only_a_worker_keeps_an_expired_lease_that_is_in_use(message, first, clock):
    enqueue("jobs", None)
    both = [message, claim_one("jobs")]
    hold(first)

    with short_lock_waits("default"):
        clock.advance(29.999)
        assert Message.objects.renew_many(both, wait=False) == [True, True]
        clock.advance(0.001)
        assert Message.objects.renew_many(both, wait=False) == [True, False]
        confirm_lease(message)


def test_renewal_waits_for_the_row_by_default(message, first):
    hold(first)

    with short_lock_waits("default"):
        with pytest.raises(OperationalError):
            Message.objects.renew_many([message])
        with pytest.raises(OperationalError):
            renew_leases("default", [message.lease])


def test_postponed_settle_keeps_its_lease_for_five_seconds(message, sender, clock):
    overwrite(Queue.objects.all(), lock_duration_ms=1_000)
    clock.advance(29)

    assert round_trip([message]) == ([None], [])
    assert epoch_ms(row_of(message)["locked_until"]) - now_ms() == 5_000


@pytest.mark.parametrize("is_free_at_commit", [True, False])
@pytest.mark.parametrize(
    "complete", [Message.complete, lambda m: commit(Settlement(m, Completion()))]
)
def test_completion_does_not_wait_for_the_group(message, sender, complete, is_free_at_commit):
    with short_lock_waits("default"), transaction.atomic():
        complete(message)
        if is_free_at_commit:
            sender.roll_back()

    assert Message.objects.get().blocked is not is_free_at_commit


def test_cancellation_lease_in_use_is_due_again_at_once(message, first):
    follower, token = enqueue("jobs", None, group_id="g"), message.claimed_token
    Message.objects.discard(message.pk)
    hold(first, "mqlite_meta")

    assert renew_cancellations("default", [token]) == {token: 0}
    assert end_cancellations("default", [token]) == {token}
    assert claim_as_worker("jobs") == []
    assert epoch_ms(row_of(follower)["visible_at"]) - now_ms() == 100


@pytest.mark.parametrize("is_open", [True, False])
def test_connection_of_a_handler_is_kept_and_checked_before_its_next_use(message, first, is_open):
    message.delivery.code.use_this_thread()
    if not is_open:
        connection.close()

    retrying(message, states)
    first.sql(
        "SELECT pg_terminate_backend(%(pid)s, 60000)", pid=connection.connection.info.backend_pid
    )

    assert states() == ["locked"]


def test_only_a_worker_passes_over_a_limited_queue_in_use(make_queue, first):
    make_queue("jobs", max_in_flight=9)
    deferred, _ = enqueue("jobs", 1), enqueue("jobs", 2)
    claim_one("jobs").defer()
    hold(first, "mqlite_queues")

    with short_lock_waits("default"):
        assert claim_as_worker("jobs") == []
        with pytest.raises(OperationalError):
            Message.objects.claim("jobs")
        with pytest.raises(OperationalError):
            Message.objects.claim_deferred("jobs", [deferred.pk])


def test_completion_of_a_row_that_is_being_referenced_is_postponed(queue, first):
    enqueue("jobs", None)
    settlement = Settlement(claim_one("jobs"), Completion(), skips_row_in_use=True)
    first.begin()
    first.sql("SELECT FROM mqlite_messages FOR KEY SHARE")

    with short_lock_waits("default"):
        assert settle_and_claim("default", [settlement], [], limit=1, worker="w")[0] == [None]


def test_renewer_sees_a_message_as_completed_during_its_round_trip(message):
    seen = []

    def execute(run, sql, *arguments):
        if "mqlite_complete_and_claim" in sql:
            seen.append(message.state)
        return run(sql, *arguments)

    with connection.execute_wrapper(execute):
        round_trip([message])

    assert seen == ["completed"]


def test_connection_that_was_borrowed_from_a_pool_is_returned(message, monkeypatch):
    message.delivery.code.use_this_thread()
    connection.close()
    monkeypatch.setitem(connection.settings_dict["OPTIONS"], "pool", {"min_size": 1})
    try:
        assert retrying(message, states) == ["locked"]
        assert connection.connection is None
    finally:
        connection.close()
        connection.close_pool()
        del connection.settings_dict["OPTIONS"]["pool"]
