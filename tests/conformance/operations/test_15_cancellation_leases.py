"""15 A discarded call keeps its place and its slot until its code has stopped or its lease ends."""

import pytest
from django.db import OperationalError, connection, transaction
from django.test.utils import CaptureQueriesContext

from django_mqlite import LockLost, enqueue, enqueue_many
from django_mqlite.models import DeadLetter, Message
from django_mqlite.queue.delivery.cancellation_leases import (
    RECHECK_MS,
    end_cancellations,
    renew_cancellations,
)
from django_mqlite.queue.delivery.claim import claimable, of_leases
from django_mqlite.queue.upkeep.next_events import next_event_in
from django_mqlite.queue.upkeep.sweeps import release_expired_leases
from django_mqlite.queue.workers import ended_leases, held_leases
from django_mqlite.transactions.outages import may_have_committed
from django_mqlite.worker.upkeep.registry import release_all
from tests.support.engines import execute
from tests.support.operations import (
    activate,
    claim_as_worker,
    claim_ids,
    claim_one,
    row_of,
    state_of,
)
from tests.support.sessions import Session

pytestmark = [pytest.mark.django_db, pytest.mark.rule("15.11")]

TRANSACTIONAL = pytest.mark.django_db(transaction=True)

LEASE = 30

PLACES = {
    "unique key": ({}, {"unique_key": "k"}),
    "group": ({}, {"group_id": "g"}),
    "strict_fifo": ({"ordering_mode": "strict_fifo"}, {}),
    "debounce": ({}, {"unique_key": "k", "debounce": 1}),
    "group in a fair queue": ({"fair": True}, {"group_id": "g"}),
    "group in a limited queue": ({"max_in_flight": 9}, {"group_id": "g"}),
}
SLOTS = {
    "max_in_flight": ({"max_in_flight": 1}, {}),
    "max_in_flight_per_key": ({"max_in_flight_per_key": 1}, {"limit_key": "k"}),
    "fair and per key": ({"max_in_flight_per_key": 1, "fair": True}, {"limit_key": "k"}),
}
KINDS = PLACES | SLOTS
"""The options of the queue and of the messages with which two calls must not overlap."""


def discarded_call(queue="jobs", **options):
    """Return a message that a worker has claimed and that was then discarded."""
    message = enqueue(queue, None, **options)
    Message.objects.run_now(message.pk)
    (message,) = claim_as_worker(queue)
    assert Message.objects.discard(message.pk) is True
    return message


def stop(message):
    assert end_cancellations("default", [message.claimed_token]) == set()


def worker_claims(queue="jobs", limit=9):
    return [message.pk for message in claim_as_worker(queue, limit)]


def sweep(keep=None):
    release_expired_leases("default", limit=9, keep=keep)
    activate()


@pytest.fixture
def make_pair(clock, make_queue):
    """Return a discarded call and a due message that follows it."""

    def make(kind):
        of_queue, options = KINDS[kind]
        make_queue("jobs", **of_queue)
        old = discarded_call(**options)
        new = enqueue("jobs", None, **options)
        assert not new.duplicate
        Message.objects.run_now(new.pk)
        return old, new

    return make


@pytest.mark.parametrize("claim", [worker_claims, claim_ids])
@pytest.mark.parametrize("kind", KINDS)
def test_follower_starts_when_the_discarded_code_has_stopped(make_pair, kind, claim):
    old, new = make_pair(kind)
    assert state_of(old) == "dead_lettered"
    with pytest.raises(LockLost):
        old.complete()

    assert claim("jobs") == []
    assert claimable("default") == set()
    stop(old)

    assert claimable("default") == {"jobs"}
    assert claim("jobs") == [new.pk]
    row = row_of(new)
    assert (row["delivery_count"], row["uncounted_retries"], row["errors"]) == (1, 0, None)


@TRANSACTIONAL
@pytest.mark.parametrize("kind", KINDS)
def test_follower_waits_in_a_claim_that_commits_by_itself(make_pair, kind):
    old, new = make_pair(kind)

    assert worker_claims() == []
    stop(old)

    assert worker_claims() == [new.pk]


@pytest.mark.parametrize("kind", KINDS)
def test_cancellation_lease_ends_with_the_lease_of_a_silent_worker(make_pair, clock, kind):
    _, new = make_pair(kind)
    assert worker_claims() == []
    assert next_event_in("default") == LEASE

    clock.advance(LEASE - 0.001)
    sweep()
    assert worker_claims() == []
    clock.advance(0.001)
    sweep()

    assert worker_claims() == [new.pk]


@pytest.mark.parametrize("kind", KINDS)
def test_renewed_cancellation_lease_outlasts_the_lease(make_pair, clock, kind):
    old, new = make_pair(kind)

    for _ in range(6):
        assert worker_claims() == []
        clock.advance(LEASE / 2)
        renew_cancellations("default", [old.claimed_token])
        sweep()
    stop(old)

    assert worker_claims() == [new.pk]
    assert row_of(new)["delivery_count"] == 1


@pytest.mark.parametrize("kind", ["group", *SLOTS])
def test_expired_cancellation_lease_gets_the_grace_of_a_late_lease(make_pair, clock, kind):
    make_pair(kind)
    clock.advance(10 * LEASE)

    sweep(keep=list)

    assert worker_claims() == []


@pytest.mark.parametrize("kind", KINDS)
def test_release_of_a_dead_worker_ends_its_cancellation_leases(make_pair, kind):
    _, new = make_pair(kind)

    release_all("default", "another", "it died")
    assert worker_claims() == []
    release_all("default", "w1", "it died")

    assert worker_claims() == [new.pk]


@pytest.mark.parametrize("kind", KINDS)
def test_cancellation_lease_outlives_its_dead_letter(make_pair, kind):
    old, _ = make_pair(kind)

    assert DeadLetter.objects.purge([old.pk]) == 1

    assert worker_claims() == []
    assert ended_leases("default", [old.lease]) == {old.claimed_token: True}


@pytest.mark.parametrize("kind", KINDS)
def test_explanation_names_the_discarded_call(make_pair, kind):
    old, new = make_pair(kind)
    worker_claims()

    explanation = Message.objects.explain(new.pk)

    assert (explanation.code, explanation.facts["discarded"]) == ("behind_discarded", old.pk)
    assert explanation.text == (
        f"waits until the code of the discarded #{old.pk} has stopped on w1"
    )


@pytest.mark.parametrize(
    ("target", "redrive"),
    [
        ("jobs", lambda id: DeadLetter.objects.redrive([id])),
        ("other", lambda id: DeadLetter.objects.redrive([id], into="other")),
        ("jobs", lambda id: DeadLetter.objects.redrive_with(id, "edited")),
    ],
    ids=["in place", "into another queue", "edited"],
)
def test_redriven_message_waits_for_its_own_code(queue, make_queue, clock, target, redrive):
    make_queue("other")
    old = discarded_call()
    clock.advance(1)

    redrive(old.pk)

    assert worker_claims(target) == []
    stop(old)
    assert len(worker_claims(target)) == 1


def test_redriven_head_stays_ahead_of_its_follower(make_pair):
    old, new = make_pair("group")
    assert worker_claims() == []
    DeadLetter.objects.redrive([old.pk])
    assert worker_claims() == []

    stop(old)

    claim_one("jobs").complete()
    assert (state_of(old), claim_ids("jobs")) == ("gone", [new.pk])


def test_end_of_a_cancellation_lease_keeps_the_delay_of_a_follower(queue):
    old = discarded_call(unique_key="k")
    enqueue("jobs", None, unique_key="k", delay=LEASE)

    stop(old)

    assert worker_claims() == []


@pytest.mark.parametrize("kind", [k for k in KINDS if k not in ("strict_fifo", "max_in_flight")])
def test_claim_passes_a_follower_and_leaves_its_backlog_alone(make_pair, kind):
    make_pair(kind)
    backlog = Message.objects.filter(pk__in=[m.pk for m in enqueue_backlog(kind)]).order_by("pk")
    other = enqueue("jobs", None)
    before = list(backlog.values())

    assert worker_claims(limit=1) == [other.pk]

    assert list(backlog.values()) == before


def enqueue_backlog(kind):
    options = KINDS[kind][1]
    return [] if "unique_key" in options else [enqueue("jobs", n, **options) for n in range(30)]


def test_cancellation_lease_concerns_only_its_own_queue(make_queue):
    for name in ("jobs", "jobs-2"):
        make_queue(name, max_in_flight=1, max_in_flight_per_key=1)
    options = {"unique_key": "k", "limit_key": "k"}
    discarded_call("jobs-2", **options)

    new = enqueue("jobs", None, **options)

    assert worker_claims() == [new.pk]


@pytest.mark.parametrize("option", ["max_in_flight", "max_in_flight_per_key"])
def test_cancellation_lease_takes_one_slot_of_several(make_queue, option):
    make_queue("jobs", fair=True, **{option: 3})
    old = discarded_call(limit_key="k")
    ids = [enqueue("jobs", n, limit_key="k").pk for n in range(9)]

    assert worker_claims() == ids[:2]
    stop(old)
    assert worker_claims() == ids[2:3]


@pytest.mark.parametrize("option", ["rate", "rate_per_key"])
def test_waiting_follower_takes_no_token(make_queue, option):
    make_queue("jobs", fair=True, **{option: "20/9d"})
    old = discarded_call(unique_key="k", limit_key="k")
    new = enqueue("jobs", None, unique_key="k", limit_key="k")
    assert worker_claims() == []

    stop(old)

    assert worker_claims() == [new.pk]


def test_bulk_discard_keeps_the_slot_of_each_running_call(queue):
    for group in "aabbc":
        enqueue("jobs", None, group_id=group)
    claim_as_worker("jobs", 2)

    assert Message.objects.filter(queue="jobs").discard() == 5

    *_, free = (enqueue("jobs", None, group_id=group) for group in "abc")
    assert worker_claims() == [free.pk]


def test_lease_of_claim_leaves_no_cancellation_lease(make_queue):
    make_queue("jobs", max_in_flight=1)
    enqueue("jobs", None, group_id="g")
    new = enqueue("jobs", None, group_id="g")

    Message.objects.discard(claim_one("jobs").pk)

    assert worker_claims() == [new.pk]


@pytest.mark.parametrize("undo", ["rollback", "another queue"])
def test_discard_without_effect_leaves_no_cancellation_lease(make_queue, undo):
    make_queue("jobs", max_in_flight=1)
    _, new = enqueue_many("jobs", range(2))
    (old,) = claim_as_worker("jobs")

    with transaction.atomic():
        Message.objects.discard(old.pk, queue="jobs" if undo == "rollback" else "other")
        transaction.set_rollback(undo == "rollback")

    old.complete()
    assert worker_claims() == [new.pk]


def test_claim_of_plain_messages_does_not_read_cancellation_leases(queue):
    discarded_call(group_id="g")
    enqueue_many("jobs", range(3))

    with CaptureQueriesContext(connection) as captured:
        assert len(worker_claims()) == 3

    assert [query for query in captured if "mqlite_meta" in query["sql"]] == []


@pytest.mark.parametrize("value", ["", "[1]", '{"id": "x", "followers": [null], "line": 1}'])
def test_damaged_cancellation_lease_fails_no_claim_and_expires(queue, clock, value):
    discarded_call()
    execute(connection, "UPDATE mqlite_meta SET value = %s WHERE key LIKE 'hold:%%'", [value])
    new = enqueue("jobs", None, group_id="g")

    claim_one("jobs").complete()
    clock.advance(LEASE)
    sweep()

    assert (state_of(new), next_event_in("default")) == ("gone", None)


@pytest.fixture
def session():
    session = Session(connection)
    yield session
    session.close()


@TRANSACTIONAL
@pytest.mark.postgresql_only("only PostgreSQL has locks of ordering groups")
def test_claim_does_not_wait_for_the_group_of_a_follower(make_pair, session):
    old, new = make_pair("group")
    execute(connection, "SET lock_timeout = '1s'")
    session.begin()
    session.sql("SELECT mqlite_lock(1836149761, 'jobs', 'g')")

    assert worker_claims() == []
    stop(old)

    assert worker_claims() == [new.pk]
    connection.close()  # with its setting


@TRANSACTIONAL
@pytest.mark.postgresql_only("only PostgreSQL has locks of rows")
def test_follower_of_a_cancellation_lease_in_use_is_checked_again_soon(make_pair, clock, session):
    old, new = make_pair("unique key")
    session.begin()
    session.sql("DELETE FROM mqlite_meta WHERE key > 'hold:' AND key < 'hold;'")

    assert worker_claims() == []
    assert renew_cancellations("default", [old.claimed_token]) == {old.claimed_token: 0}
    assert end_cancellations("default", [old.claimed_token]) == {old.claimed_token}
    session.commit()
    clock.advance(RECHECK_MS / 1_000)
    activate()

    assert worker_claims() == [new.pk]


@TRANSACTIONAL
@pytest.mark.postgresql_only("on SQLite, the claim is rolled back")
def test_claim_whose_check_fails_is_recovered_without_its_follower(make_pair):
    make_pair("group")
    other = enqueue("jobs", None)

    def fail_for_cancellations(run, sql, *arguments):
        if "'hold:'" in sql:
            execute(connection, "DO $$ BEGIN RAISE lock_not_available; END $$")
        return run(sql, *arguments)

    with (
        connection.execute_wrapper(fail_for_cancellations),
        pytest.raises(OperationalError) as raised,
    ):
        worker_claims()

    assert may_have_committed(raised.value)
    leases = [held.lease for held in held_leases("default", ["w1"])]
    assert of_leases("default", leases) == [other]
