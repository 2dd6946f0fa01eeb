"""Beside an old transaction, claims skip the dead index entries and still find every message."""

from types import SimpleNamespace

import pytest
from django.db import connection

from django_mqlite import Retry, enqueue, enqueue_many
from django_mqlite.models import Message, Queue
from django_mqlite.queue.delivery import scan_positions
from django_mqlite.queue.delivery.scan_positions import MAX_RANGES, MAX_SECONDS, ScanPositions
from django_mqlite.queue.upkeep.sweeps import release_expired_leases
from django_mqlite.store.round_trip import RoundTripResult, ScanRange
from tests.store.postgresql.old_transaction.workers import DEAD, RESCAN, pass_messages
from tests.support.engines import execute
from tests.support.reads import reads

pytestmark = [
    pytest.mark.postgresql_only("only PostgreSQL keeps the index entries of dead rows"),
    pytest.mark.django_db(transaction=True),
    pytest.mark.usefixtures("new_tables"),
]

INSERT = """
    INSERT INTO mqlite_messages (queue, state, visible_at, enqueued_at, content_type, body)
    VALUES ('jobs', 'active', 1, 1, 'application/json', '"late"')
"""


def most_rows_read(work) -> int:
    with reads() as statements:
        work()
    return max(read.rows for read in statements)


def handle(worker, queue="jobs", *, count=8, **options):
    enqueue_many(queue, range(count), **options)
    assert worker.drain() == list(range(count))


def is_cheap(worker, queue="jobs", **options) -> bool:
    """Return whether the worker handles messages without reading the dead entries."""
    return most_rows_read(lambda: handle(worker, queue, **options)) < DEAD / 2


@pytest.fixture
def worker(make_worker):
    return make_worker()


def test_only_the_first_claim_reads_the_dead_entries(worker, clock):
    pass_messages()

    for _ in range(2):
        assert not is_cheap(worker)
        assert is_cheap(worker, count=60)
        clock.advance(RESCAN)


def test_order_is_exact_while_claims_are_cheap(worker, second):
    second.begin()
    second.sql(INSERT)
    pass_messages(count=DEAD // 2)
    handle(worker)
    enqueue("jobs", "new")

    second.commit()

    assert worker.drain() == ["late", "new"]


def test_commit_that_is_a_little_late_is_not_delayed(worker, second):
    pass_messages()
    second.begin()
    second.sql(INSERT)
    handle(worker)

    second.commit()

    assert worker.drain() == ["late"]


def test_quiet_queue_finds_a_late_commit_beside_a_busy_one(make_worker, make_queue, second):
    make_queue("busy")
    worker = make_worker(queues=("jobs", "busy"))
    pass_messages("busy")
    handle(worker, "busy")
    second.begin()
    second.sql(INSERT)
    handle(worker, "busy", count=40)

    second.commit()

    assert worker.drain() == ["late"]


def late_commit(session, clock):
    session.begin()
    session.sql(INSERT)
    return session.commit


def retry(session, clock):
    enqueue("jobs", "late")
    (message,) = Message.objects.claim("jobs")
    return lambda: message.abandon(delay=0)


def released_lease(session, clock):
    enqueue("jobs", "late")
    Message.objects.claim("jobs", lock_duration=1)
    return lambda: (clock.advance(1), release_expired_leases("default", limit=1))


def promoted_head(session, clock):
    enqueue_many("jobs", ["head", "late"], group_id="group")
    (head,) = Message.objects.claim("jobs")
    return head.complete


@pytest.mark.parametrize("delay_message", [late_commit, retry, released_lease, promoted_head])
def test_message_behind_the_position_goes_first_after_a_rescan(
    worker, second, clock, delay_message
):
    make_claimable = delay_message(second, clock)
    pass_messages()
    enqueue_many("jobs", range(20))
    worker.step()
    make_claimable()

    assert worker.step() == [4, 5, 6, 7]
    clock.advance(RESCAN)
    assert worker.drain() == ["late", *range(8, 20)]


def test_idle_worker_rescans_without_a_commit(worker, second, clock):
    make_claimable = retry(second, clock)
    pass_messages()
    handle(worker)
    make_claimable()
    assert worker.drain() == []

    clock.advance(RESCAN)

    assert worker.drain() == ["late"]


def test_rescan_is_due_after_a_minute_at_the_latest(worker, second, clock, monkeypatch):
    monkeypatch.setattr(scan_positions, "SECONDS_PER_ENTRY", 1)
    make_claimable = late_commit(second, clock)
    pass_messages()
    handle(worker)
    make_claimable()

    clock.advance(MAX_SECONDS)

    assert worker.drain() == ["late"]


@pytest.mark.parametrize("dormant_queues", [(), ("dormant",)])
def test_burst_does_not_end_before_a_message_behind(
    make_worker, make_queue, second, clock, dormant_queues
):
    make_queue("dormant")
    worker = make_worker(burst=True, dormant_queues=dormant_queues)
    make_claimable = retry(second, clock)
    enqueue("dormant", "not a task")
    pass_messages()
    enqueue_many("jobs", range(4))
    worker.step()
    make_claimable()

    assert worker.drain() == ["late"]
    worker.consumer.run()


def test_new_priorities_are_claimed_at_once_and_in_order(worker):
    pass_messages()
    handle(worker)
    priorities = [0, 2**31 - 1, -(2**31), 1, -1, *range(-60, 60, 3)]
    for priority in priorities:
        enqueue("jobs", priority, priority=priority)

    assert worker.drain() == sorted(priorities, reverse=True)
    assert is_cheap(worker)


@pytest.mark.parametrize("priority", [-5, 5])
def test_dead_entries_of_an_unused_priority_are_skipped(worker, priority):
    pass_messages(priority=priority)
    handle(worker, count=7)

    assert is_cheap(worker)


def test_backlog_of_each_priority_keeps_its_position(worker):
    for priority in (0, 5):
        pass_messages(priority=priority)
    enqueue_many("jobs", ["low"] * 12)
    enqueue_many("jobs", ["high"] * 30, priority=5)
    assert [worker.step() for _ in range(8)][-1] == ["high", "high", "low", "low"]
    enqueue("jobs", "high", priority=5)

    with reads() as statements:
        assert worker.drain() == ["high", *["low"] * 10]

    assert max(read.rows for read in statements) < DEAD / 2


def test_scan_ranges_are_limited_and_include_every_priority():
    whole, known = ScanRange("jobs"), ScanPositions()
    priorities = [whole.highest_priority, whole.lowest_priority, *range(0, 100, 2)]
    rows = [SimpleNamespace(queue="jobs", priority=priority, id=1) for priority in priorities]

    known.advance(RoundTripResult(rows, 0, 10**9, [], None))

    ranges = known.ranges(["jobs"])
    tops = [scan.highest_priority for scan in ranges] + [whole.lowest_priority - 1]
    assert 30 < len(ranges) <= MAX_RANGES
    assert tops == [whole.highest_priority] + [scan.lowest_priority - 1 for scan in ranges]


def test_resumed_queue_delivers_its_backlog_after_a_rescan(make_worker, make_queue, queue, clock):
    make_queue("other")
    worker = make_worker(queues=("jobs", "other"))
    pass_messages("other")
    queue.pause()
    enqueue_many("jobs", ["paused"] * 30)
    for _ in range(2):
        handle(worker, "other")
        clock.advance(RESCAN)
    handle(worker, "other")

    queue.resume()
    delivered = worker.drain()
    clock.advance(RESCAN)

    assert delivered + worker.drain() == ["paused"] * 30


@pytest.mark.parametrize("round_robin", [False, True])
def test_several_queues_have_their_own_positions(make_worker, make_queue, round_robin):
    make_queue("other")
    worker = make_worker(queues=("jobs", "other"), round_robin=round_robin)
    for queue in ("other", "jobs"):
        pass_messages(queue)
    enqueue_many("other", range(20))
    enqueue_many("jobs", range(20, 40))

    assert sorted(worker.drain()) == list(range(40))
    assert is_cheap(worker, "other")


def test_queue_that_gets_limits_obeys_them(worker, second, clock):
    make_claimable = retry(second, clock)
    pass_messages()
    handle(worker)
    make_claimable()

    execute(connection, "UPDATE mqlite_queues SET max_in_flight = 1")
    enqueue("jobs", "new")

    assert [worker.step() for _ in range(3)] == [["late"], ["new"], []]


def test_queue_beside_one_with_limits_gets_positions(make_worker, make_queue):
    make_queue("limited", max_in_flight=1)
    worker = make_worker(queues=("limited", "jobs"))
    pass_messages()
    enqueue_many("limited", range(10))
    enqueue_many("jobs", range(30))
    worker.step()

    assert most_rows_read(worker.drain) < DEAD / 2
    assert not Message.objects.exists()


def test_worker_whose_handlers_all_fail_gets_positions(worker):
    enqueue_many("jobs", range(4))
    worker.step()
    pass_messages()
    enqueue_many("jobs", range(12))
    worker.step(Retry(delay=60))

    assert most_rows_read(lambda: worker.step(Retry(delay=60))) < DEAD / 2


def test_deleted_queue_is_served_once_it_exists_again(make_worker, make_queue, clock):
    other = make_queue("other")
    worker = make_worker(queues=("other", "jobs"))
    pass_messages("other")
    handle(worker, "other")

    other.delete()
    clock.advance(RESCAN)
    handle(worker)
    Queue.objects.create_queue("other")

    handle(worker, "other")


def test_reaping_worker_delivers_a_delayed_retry(make_worker, clock):
    worker = make_worker(reaps=True)
    enqueue("jobs", "late")
    worker.step()
    pass_messages()
    enqueue_many("jobs", range(20))
    worker.step(Retry(delay=1))
    assert worker.drain() == list(range(4, 20))

    clock.advance(RESCAN)

    assert worker.drain() == ["late"]


def test_two_workers_share_the_backlog(make_worker):
    workers = [make_worker(name=name) for name in ("a", "b")]
    pass_messages()
    enqueue_many("jobs", range(80))
    delivered = [data for worker in workers for data in worker.step()]

    with reads() as statements:
        delivered += [data for worker in workers * 9 for data in worker.step()]

    assert delivered == list(range(80))
    assert max(read.rows for read in statements) < DEAD / 2


@pytest.fixture
def without_sequence(old):
    """Continue as a user who has rights on the tables only."""
    execute(connection, "CREATE ROLE tables_only")
    execute(connection, "GRANT ALL ON ALL TABLES IN SCHEMA public TO tables_only")
    execute(connection, "SET ROLE tables_only")
    yield
    for sql in ("RESET ROLE", "DROP OWNED BY tables_only", "DROP ROLE tables_only"):
        execute(connection, sql)


@pytest.mark.parametrize("user", ["db", "without_sequence"])
def test_empty_queue_is_skipped_beside_a_busy_one(make_worker, make_queue, request, user):
    make_queue("other")
    request.getfixturevalue(user)
    worker = make_worker(queues=("jobs", "other"))
    pass_messages(count=2 * DEAD)  # the function reads the sequence only after 1,000 entries
    handle(worker, "other", count=7)

    assert is_cheap(worker, "other")
    assert is_cheap(worker, "jobs")


def test_order_is_exact_again_after_the_transaction(worker, old, second, clock):
    make_claimable = late_commit(second, clock)
    pass_messages()
    handle(worker)
    old.commit()
    make_claimable()
    for _ in range(3):
        clock.advance(RESCAN)
        worker.drain()

    make_claimable = retry(second, clock)
    assert is_cheap(worker, count=40)
    make_claimable()

    assert worker.drain() == ["late"]
