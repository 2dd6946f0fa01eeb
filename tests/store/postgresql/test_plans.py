"""No statement of a worker scans a table or an index, whatever the statistics and cached plans."""

from contextlib import closing

import pytest
from django.db import connection

from django_mqlite import enqueue, enqueue_many
from django_mqlite.models import DeadLetter, Message
from django_mqlite.monitoring.statistics.task_stats import MAX_COUNTED
from django_mqlite.monitoring.store.calls import ORDERS, PostgreSQLCalls
from django_mqlite.queue.delivery.cancellation_leases import end_cancellations, renew_cancellations
from django_mqlite.queue.delivery.claim import claimable_limits, settle_and_claim
from django_mqlite.queue.delivery.settle import NotStarted, Settlement, settle_message
from django_mqlite.queue.upkeep.sweeps import interrupt, release_worker
from django_mqlite.store import for_connection
from django_mqlite.store.base.rows import MessageRow
from django_mqlite.store.round_trip import ScanRange
from django_mqlite.transactions import write_transaction
from django_mqlite.types import Completion
from django_mqlite.worker.options import WorkerOptions
from django_mqlite.worker.upkeep.reaper import Reaper, run_all
from django_mqlite.worker.upkeep.registry import WorkerEntry
from tests.support.engines import execute
from tests.support.operations import claim_as_worker
from tests.support.reads import reads

pytestmark = [
    pytest.mark.postgresql_only("counts rows with the statistics of PostgreSQL"),
    pytest.mark.django_db(transaction=True),
    pytest.mark.usefixtures("new_tables"),
    pytest.mark.rule("2.5"),
]

messages = Message.objects

LATER = 4_000_000_000_000

# 1,000 messages in each state, which fill every index. None of them is due or in the queue "jobs".
FILL = f"""
    INSERT INTO mqlite_messages (
        queue, state, priority, line, blocked, unique_key, visible_at, enqueued_at, expires_at,
        lock_token, locked_until, finished_at, kept_until, body)
    SELECT 'full', state, n % 3, CASE WHEN blocked THEN 'line' WHEN n % 2 = 0 THEN state || n END,
           blocked, state || blocked || n, CASE state WHEN 'scheduled' THEN {LATER} ELSE 1 END, 1,
           CASE WHEN state IN ('completed', 'dead_lettered') THEN 1 ELSE {LATER} END,
           CASE state WHEN 'locked' THEN 'token' END,
           CASE state WHEN 'locked' THEN {LATER} ELSE 0 END,
           CASE WHEN state IN ('completed', 'dead_lettered') THEN {LATER} ELSE 0 END,
           CASE state WHEN 'completed' THEN {LATER} ELSE 0 END, repeat('x', 200)::bytea
      FROM (VALUES ('active', false), ('active', true), ('locked', false), ('scheduled', false),
                   ('deferred', false), ('completed', false), ('dead_lettered', false))
           AS kinds (state, blocked), generate_series(1, 1000) AS n;
    INSERT INTO mqlite_settlement_receipts (message, lock_token, queue, verb, arguments, expires_at)
    SELECT -n, 'token', 'full', 'complete', '', {LATER} FROM generate_series(1, 7000) AS n;
    INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
    SELECT 'full', n, '', n, {LATER} FROM generate_series(1, 7000) AS n;
    INSERT INTO mqlite_receive_attempts (queue, attempt_id, leases, expires_at)
    SELECT 'full', n, '[]', {LATER} FROM generate_series(1, 7000) AS n;
    INSERT INTO mqlite_meta (key, value, updated_at)
    SELECT 'schedule:' || n, '{{}}', 0 FROM generate_series(1, 7000) AS n
"""

TABLES = [f"mqlite_{name}" for name in ("messages", "settlement_receipts", "receive_attempts")]
TABLES += ["mqlite_dedup", "mqlite_meta"]

FORGET_STATISTICS = "DELETE FROM pg_statistic WHERE starelid::regclass::text ~ '^mqlite_'"


def without_triggers(*statements):
    """Use another connection, because the setting would discard the plans of this one."""
    with closing(connection.copy()) as other, other.cursor() as cursor:
        for sql in ("SET session_replication_role = replica", *statements):
            cursor.execute(sql)


def fill():
    without_triggers(FILL)


def analyze():
    execute(connection, f"ANALYZE {', '.join(TABLES)}")


def empty():
    """Delete the rows and keep their pages, as an old transaction does."""
    without_triggers(
        *(f"DELETE FROM {table}" for table in TABLES[:-1]),
        "DELETE FROM mqlite_meta WHERE key LIKE 'schedule:%'",
        f"VACUUM (TRUNCATE false, INDEX_CLEANUP on) {', '.join(TABLES)}",
    )


def add_a_few():
    enqueue_many("full", range(3))


def round_trip(
    claimed=(),
):
    settlements = [Settlement(m, Completion(retain_ms=m.pk % 2 * 1_000)) for m in claimed]
    held, claimed = settle_and_claim("default", settlements, ["jobs"], limit=8, worker="w")
    assert all(held)
    return claimed


def use_functions():
    """Run the functions and the triggers often enough for the connection to keep their plans."""
    for n in range(8):
        enqueue("jobs", n, group_id="group")
        enqueue("jobs", n, unique_key=f"key {n}", priority=n % 3)
    claimed = round_trip()
    while claimed:
        claimable_limits("default", [ScanRange("jobs")])
        if retried := [m for m in claimed if m.group_id and m.delivery_count == 1]:
            retried[0].abandon(delay=0)
        claimed = round_trip([m for m in claimed if m not in retried])


def use_statements(clock):
    """Run each statement of a worker, and those of a client that take several ids."""
    store = for_connection(connection)
    entry = WorkerEntry(WorkerOptions(using="default", queues=("jobs",)))
    entry.refresh(in_flight=0)
    enqueue_many("jobs", range(16))
    enqueue("jobs", None, group_id="group", unique_key="key")
    enqueue("jobs", None, group_id="group")
    assert len(messages.claim_and_delete("jobs", limit=2)) == 2
    claimed = messages.claim("jobs", limit=15, worker="w", attempt_id="attempt")
    assert messages.claim("jobs", limit=15, attempt_id="attempt") == claimed
    leases = [message.lease for message in claimed]
    messages.renew_many(claimed)
    with write_transaction("default") as (_, now):
        assert store.leases.set_progress(leases[0], "{}", now=now)
    assert not store.leases.ended_leases(leases)
    assert not store.leases.leases_in_use(leases)
    assert len(store.leases.held(leases)) == 15
    assert store.leases.held_lease(claimed[0].pk)
    for _ in range(2):
        assert messages.complete_many(claimed[:2]) == [True, True]
    settle_message("default", claimed[2], Completion(retain_ms=1_000))
    claimed[3].abandon(delay=1)
    claimed[4].defer()
    assert messages.claim_deferred("jobs", [claimed[4].pk])
    for message in (claimed[5], claimed[6], claimed[-1]):
        message.reject("Invalid")
    assert DeadLetter.objects.redrive([claimed[5].pk, claimed[-1].pk]) == 2
    assert DeadLetter.objects.redrive([claimed[6].pk], into="limited")
    assert messages.claim("limited")
    assert len(interrupt("default", leases[7:9], reason="stop")) == 2
    for queue in ("jobs", "limited"):
        enqueue(queue, None, ttl=1)
    enqueue("unique", None, message_id="id")
    clock.advance(3_600)
    Reaper("default").poll()
    run_all("default")
    entry.remove()


def use_prefetch():
    """Prefetch from the oldest end of the table, with other queues' messages behind it."""
    enqueue_many("jobs", range(6))
    _, claimed = settle_and_claim("default", [], ["jobs"], limit=2, worker="w", prefetch=64)
    assert len(claimed) == 6
    unstarted = [Settlement(message, NotStarted()) for message in claimed]
    assert all(settle_and_claim("default", unstarted, [], limit=0, worker="w")[0])
    with write_transaction("default") as (_, now):
        first = MessageRow(id=0, queue="unique", state="locked")
        store = for_connection(connection)
        assert not store.claim.prefetch(first, now=now, limit=64, secret="s", worker="w")
    assert len(messages.claim_and_delete("jobs", limit=6)) == 6


def use_cancellation_leases():
    """Discard a running call, and let the next one of its group wait for it."""
    for _ in range(2):
        enqueue("jobs", None, group_id="held")
    (discarded,) = claim_as_worker("jobs")
    assert messages.discard(discarded.pk)
    assert claim_as_worker("jobs") == []
    assert renew_cancellations("default", [discarded.claimed_token])
    end_cancellations("default", [discarded.claimed_token])
    messages.claim("jobs")[0].complete()


@pytest.fixture
def queues(queue, make_queue):
    make_queue("full")
    make_queue("limited", max_in_flight=5, fail_on_expire=False)
    make_queue("unique", dedup_window=60)
    execute(connection, FORGET_STATISTICS)
    connection.close()  # with its plans


# Each is the past of the tables and of the connection's plans.
HISTORIES = {
    "analyzed while empty": [analyze, use_functions, fill],
    "analyzed while full": [fill, analyze, use_functions],
    "analyzed with only dead rows": [fill, empty, analyze, use_functions, fill],
}
RARER_HISTORIES = {
    "never analyzed": [use_functions, fill],
    "analyzed with a few rows": [add_a_few, analyze, use_functions, fill],
    "analyzed while full, then emptied": [fill, analyze, use_functions, empty],
    "analyzed with mostly dead rows": [fill, empty, add_a_few, analyze, use_functions, fill],
}


@pytest.mark.parametrize(
    "history",
    [*HISTORIES, *(pytest.param(name, marks=pytest.mark.exhaustive) for name in RARER_HISTORIES)],
)
def test_statements_read_few_rows(queues, clock, history):
    for step in (HISTORIES | RARER_HISTORIES)[history]:
        step()

    with reads() as statements:
        use_functions()
        use_prefetch()
        use_cancellation_leases()
        use_statements(clock)

    assert {read.sql for read in statements if read.rows > 300 or read.pages > 500} == set()


def test_release_of_a_dead_worker_reads_only_leases(queues):
    for step in (fill, empty, analyze, fill):
        step()
    enqueue_many("jobs", range(8))
    messages.claim("jobs", limit=8, worker="dead")

    with reads() as statements:
        assert release_worker("default", "dead", reason="killed", limit=10) == 8

    assert sum(read.rows for read in statements) < 1_100


def test_batch_reads_each_message_a_few_times(queues):
    for step in (fill, empty, analyze):
        step()
    enqueue_many("jobs", range(1_000))

    with reads() as statements:
        claimed = messages.claim("jobs", limit=1_000)
        messages.renew_many(claimed)
        assert all(messages.complete_many(claimed))

    assert len(claimed) == 1_000
    assert max(read.rows for read in statements) < 10_000


def test_batch_tells_two_leases_of_one_message_apart(queue, clock):
    enqueue("jobs", None)
    (expired,) = messages.claim("jobs")
    clock.advance(60)
    run_all("default")
    (held,) = messages.claim("jobs")
    completions = {
        message.lease: Completion(retain_ms=1_000, result=result)
        for message, result in ((expired, '"expired"'), (held, '"held"'))
    }

    with write_transaction("default") as (_, now):
        completed = for_connection(connection).settle.complete(completions, now=now)

    assert list(completed) == [held.lease]
    assert messages.get().result == "held"


@pytest.mark.parametrize("backlog", [1_000, 30_000])
def test_counting_calls_is_too_cheap_for_jit_compilation(queue, backlog):
    """Autovacuum never analyzes a table of a few queues, so the planner assumes hundreds."""
    without_triggers(
        f"""INSERT INTO mqlite_messages (queue, state, visible_at, enqueued_at, body)
            SELECT 'jobs', 'active', 1, 1, '' FROM generate_series(1, {backlog})""",
        "UPDATE pg_class SET reltuples = -1, relpages = 0 WHERE relname = 'mqlite_queues'",
    )
    analyze()
    values = {"limit": MAX_COUNTED, **dict.fromkeys(ORDERS, True)}

    ((plans,),) = execute(connection, f"EXPLAIN (FORMAT JSON) {PostgreSQLCalls.GROUPS.sql}", values)

    ((threshold,),) = execute(connection, "SHOW jit_above_cost")
    assert plans[0]["Plan"]["Total Cost"] < float(threshold)
