"""An open transaction delays only the work that uses the same queue, group or key."""

import pytest
from django.db import connection

from django_mqlite import Draft, enqueue, enqueue_many
from django_mqlite.models import Message, Queue
from django_mqlite.queue.delivery.claim import settle_and_claim
from django_mqlite.queue.delivery.settle import Settlement
from django_mqlite.queue.upkeep.retention import prune_records
from django_mqlite.queue.upkeep.sweeps import expire, release_expired_leases
from django_mqlite.types import Completion
from tests.support.engines import execute
from tests.support.sessions import Caller

pytestmark = [
    pytest.mark.postgresql_only("interleaves two transactions"),
    pytest.mark.rule("25.5"),
]

LIMITS = pytest.mark.parametrize("limits", [{"max_in_flight": 3}, {"rate": "90/9s"}], ids=str)


@pytest.fixture(autouse=True)
def _impatient(transactional_db):
    """Make a wait of the test's own connection an error."""
    execute(connection, "SET lock_timeout = '2s'")
    yield
    execute(connection, "RESET lock_timeout")


@pytest.fixture
def other():
    """A caller whose transaction ends with the test."""
    caller = Caller()
    yield caller
    caller.commit()


def turn(*queues):
    """Return the ids that a worker claims from the queues."""
    _, messages = settle_and_claim("default", [], queues, limit=8, worker="worker")
    return [message.pk for message in messages]


# -- Claims ---------------------------------------------------------------------------------------


def test_claim_of_nothing_does_not_lock_a_queue_without_limits(other):
    Queue.objects.create_queue("jobs")

    other.inside(lambda: turn("jobs"))

    assert Message.objects.claim("jobs") == []


@LIMITS
def test_worker_passes_over_a_limited_queue_that_is_in_use(other, limits):
    for name in ("jobs", "mails"):
        Queue.objects.create_queue(name, **limits)
    enqueue("jobs", None)
    other.inside(lambda: turn("jobs"))
    job, mail = enqueue("jobs", None), enqueue("mails", None)

    assert turn("jobs", "mails") == [mail.pk]
    other.commit()
    assert turn("jobs", "mails") == [job.pk]


# -- Imports --------------------------------------------------------------------------------------

IMPORTED = 5_000
OWN_LOCKS = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()"


def drafts(prefix, count):
    return [Draft(None, group_id=f"{prefix}{n}", unique_key=f"{prefix}{n}") for n in range(count)]


def test_open_import_delays_no_other_group_or_key(clock, other):
    queues = [Queue.objects.create_queue(name).name for name in ("jobs", "mails")]
    for queue in queues:
        enqueue_many(queue, drafts("early", 40))
    held = [message for queue in queues for message in Message.objects.claim(queue, limit=20)]

    locks = other.inside(
        lambda: enqueue_many("jobs", drafts("imported", IMPORTED)),
        lambda: execute(connection, OWN_LOCKS)[0][0],
    )

    assert locks < 2 * 1_024 + 40  # the buckets of both kinds, and no lock for each name
    settlements = [Settlement(message, Completion()) for message in held[::2]]
    settled, _ = settle_and_claim("default", settlements, [], limit=0, worker="worker")
    assert settled == [True] * 20
    for queue in queues:
        assert len(Message.objects.claim_and_delete(queue, limit=40)) == 20
        assert len(enqueue_many(queue, drafts("late", 40))) == 40
        assert not enqueue(queue, None, group_id="single", unique_key="single").blocked
    clock.advance(60)
    assert release_expired_leases("default", limit=100) == 20


def test_transactions_with_distinct_keys_do_not_wait_for_each_other(other):
    def enqueue_singly(prefix):
        return [enqueue("jobs", None, unique_key=f"{prefix}{n}").duplicate for n in range(100)]

    Queue.objects.create_queue("jobs")
    other.inside(lambda: enqueue_singly("a"))

    assert enqueue_singly("b") == [False] * 100


# -- Sweeps ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("sweep", [release_expired_leases, expire])
def test_sweeps_reach_a_group_behind_many_that_an_import_holds(clock, other, sweep):
    Queue.objects.create_queue("jobs")
    for groups in (range(200), ["unrelated"]):
        enqueue_many("jobs", [Draft(None, group_id=str(group), ttl=600) for group in groups])
        if sweep is release_expired_leases:
            Message.objects.claim("jobs", limit=200)
        clock.advance(1)
    other.inside(lambda: enqueue_many("jobs", [Draft(None, group_id=str(n)) for n in range(200)]))
    clock.advance(600)
    execute(connection, "SELECT setseed(0)")

    assert 1 in (sweep("default", limit=250) for _ in range(20))


def test_sweep_keeps_a_deduplication_key_that_is_being_used_again(clock, other):
    Queue.objects.create_queue("jobs", dedup_window=60)
    for key in ("again", "once"):
        enqueue("jobs", None, message_id=key)
    clock.advance(60)
    original = other.inside(lambda: enqueue("jobs", None, message_id="again"))

    assert prune_records("default", limit=10) == 1
    other.commit()
    assert enqueue("jobs", None, message_id="again").pk == original.pk


def test_sweep_keeps_an_attempt_that_is_being_used_again(clock, other):
    def take(attempt_id):
        return [m.pk for m in Message.objects.claim_and_delete("jobs", attempt_id=attempt_id)]

    Queue.objects.create_queue("jobs")
    Message.objects.enqueue_many("jobs", range(4))
    take("again")
    take("once")
    clock.advance(30 * 60)
    taken = other.inside(lambda: take("again"))

    prune_records("default", limit=10)
    with connection.cursor() as cursor:
        cursor.execute("SELECT attempt_id FROM mqlite_receive_attempts")
        assert cursor.fetchall() == [("again",)]
    other.commit()
    assert take("again") == taken
