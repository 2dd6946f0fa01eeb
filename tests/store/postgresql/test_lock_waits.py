"""Migrations and changes of queues wait for a lock only briefly, and try again."""

from threading import Barrier
from types import SimpleNamespace

import pytest
from django.core.management import CommandError, call_command
from django.db import OperationalError, connection, transaction

from django_mqlite import enqueue
from django_mqlite.migrations import _lock_waits as lock_waits
from django_mqlite.migrations import _vendor_sql
from django_mqlite.models import Queue, Subscription
from django_mqlite.store.queues import PostgreSQLQueues
from django_mqlite.transactions import schema_check
from django_mqlite.transactions.conflicts import TransactionConflict
from tests.support.engines import Running, execute
from tests.support.waiting import PATIENCE

pytestmark = [
    pytest.mark.postgresql_only("interleaves two transactions"),
    pytest.mark.rule("25.5"),
]

TIMEOUTS = ("lock_timeout", "statement_timeout", "idle_in_transaction_session_timeout")

# What an enqueue holds. It works on the tables of any migration.
WRITE = "BEGIN; LOCK mqlite_messages, mqlite_queues IN ROW EXCLUSIVE MODE"


@pytest.fixture
def pauses(transactional_db, monkeypatch):
    """The functions that run instead of the next pauses. Only a pause moves the clock."""
    functions, seconds = [], []

    def sleep(pause):
        seconds.append(pause)
        functions.pop(0)()

    clock = SimpleNamespace(monotonic=lambda: sum(seconds), sleep=sleep)
    monkeypatch.setattr(lock_waits, "time", clock)
    monkeypatch.setattr(lock_waits, "BRIEF_WAIT", 0.005)
    monkeypatch.setattr(lock_waits, "LONG_WAIT", 0.02)
    execute(connection, "SET statement_timeout = '30s'")  # so that an endless wait fails
    yield functions
    execute(connection, "; ".join(f"RESET {name}" for name in TIMEOUTS))
    assert functions == []


@pytest.fixture
def migrate(pauses, first, second):
    yield lambda *target: call_command("migrate", *target, verbosity=0)
    first.rollback()
    second.rollback()
    call_command("migrate", verbosity=0)


def write_at_once(session):
    session.sql(f"{WRITE} NOWAIT; COMMIT")


@pytest.mark.parametrize(
    ("app", "earlier"),
    [("mqlite_workflows", "zero"), ("mqlite_celery", "zero"), ("django_mqlite", "0002")],
)
def test_migration_lets_senders_pass(migrate, pauses, first, second, capsys, app, earlier):
    ((pid,),) = first.sql("SELECT pg_backend_pid()")

    for target in ([app, earlier], [app]):
        first.sql(WRITE)
        pauses += [lambda: write_at_once(second), first.commit]

        migrate(*target)

        assert pauses == []
        assert f"    process {pid}, idle in transaction, open for 00:" in capsys.readouterr().err


def test_migration_releases_earlier_locks_while_waiting(migrate, pauses, first, second):
    first.sql("BEGIN; SELECT count(*) FROM mqlite_steps")
    pauses += [lambda: write_at_once(second), first.commit]

    migrate("mqlite_workflows", "zero")


def test_migration_gives_up_and_changes_nothing(migrate, pauses, first, monkeypatch):
    monkeypatch.setattr(_vendor_sql, "MAX_LOCK_WAIT", 4)
    migrate("mqlite_celery", "zero")
    first.sql(WRITE)
    pauses += [list] * 4

    with pytest.raises(CommandError, match="could not lock its tables within 4 s"):
        migrate("mqlite_celery")

    assert "mqlite_celery" not in connection.introspection.table_names()


def test_early_upgrade_lets_senders_pass(migrate, pauses, first, second):
    migrate("django_mqlite", "0005")
    first.sql("BEGIN; SELECT count(*) FROM mqlite_messages")
    pauses += [lambda: write_at_once(second), first.commit]

    schema_check._upgrade_early(connection)

    assert not schema_check.needs_migration(connection)


def waits_of_attempts(pauses, first, count):
    """Return the lock_timeout of each attempt of a change that succeeds in this attempt."""
    waits = []

    def change():
        waits.extend(value for (value,) in execute(connection, "SHOW lock_timeout"))
        execute(connection, "LOCK mqlite_messages")

    first.sql(WRITE)
    pauses += [list] * (count - 2) + [first.commit]
    _vendor_sql.change_schema(connection, change)
    return waits


def test_every_twentieth_attempt_is_long(pauses, first):
    assert waits_of_attempts(pauses, first, 21) == ["5ms"] * 19 + ["20ms", "5ms"]


@pytest.mark.parametrize("setting", ["lock_timeout = '30s'", "statement_timeout = '60s'"])
def test_projects_timeouts_shorten_an_attempt(pauses, monkeypatch, setting):
    monkeypatch.setattr(lock_waits, "BRIEF_WAIT", 60)
    monkeypatch.setattr(lock_waits, "LONG_WAIT", 60)
    execute(connection, f"RESET statement_timeout; SET {setting}")
    waits = []

    _vendor_sql.change_schema(
        connection, lambda: waits.extend(execute(connection, "SHOW lock_timeout"))
    )

    assert waits == [("30s",)]


def test_projects_timeouts_allow_the_pause_and_are_restored(pauses, first):
    execute(connection, "; ".join(f"SET {name} = '50s'" for name in TIMEOUTS))
    first.sql(WRITE)
    idle = []
    pauses.append(lambda: (idle.extend(execute(connection, f"SHOW {TIMEOUTS[2]}")), first.commit()))

    with transaction.atomic():
        _vendor_sql.change_schema(connection, lambda: execute(connection, "LOCK mqlite_messages"))

        assert [execute(connection, f"SHOW {name}") for name in TIMEOUTS] == [[("50s",)]] * 3
    assert idle == [("51s",)]


def test_sqlmigrate_limits_the_wait(transactional_db, capsys):
    call_command("sqlmigrate", "mqlite_workflows", "0001")

    assert "SET LOCAL lock_timeout = '3s';\n\nCREATE TABLE" in capsys.readouterr().out


CHANGES = {
    "configure": lambda: Queue.objects.configure("jobs", dedup_window=60),
    "create": lambda: Queue.objects.create_queue("jobs", dedup_window=60),
    "create or configure": lambda: Queue.objects.create_or_configure("jobs", dedup_window=60),
    "delete": lambda: Queue.objects.delete_queue("jobs"),
    "delete everything": lambda: Queue.objects.delete_queue("jobs", everything=True),
    "unsubscribe": lambda: Subscription.objects.unsubscribe("jobs"),
}

SENDER = "BEGIN; SELECT 1 FROM mqlite_queues WHERE name = 'jobs' FOR KEY SHARE"


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
def test_change_of_a_queue_lets_senders_and_new_queues_pass(pauses, first, change, caplog):
    def use_queues():
        Queue.objects.create_queue("mails")
        enqueue("jobs", None, delay=60).cancel()

    Queue.objects.create_queue("jobs")
    first.sql(SENDER)
    errors = []
    pauses += [lambda: errors.append(Running(use_queues).end()), first.commit]

    change()

    assert errors == [None]
    assert caplog.messages == ["queue jobs is in use; waiting for open transactions"]


@pytest.mark.parametrize("setting", ["lock_timeout", "statement_timeout"])
def test_projects_timeout_limits_the_whole_change_of_a_queue(pauses, first, setting, monkeypatch):
    monkeypatch.setattr(lock_waits, "PAUSE", 5)
    Queue.objects.create_queue("jobs")
    first.sql(SENDER)
    execute(connection, f"SET {setting} = '22s'")
    pauses += [list] * 5

    with pytest.raises(OperationalError, match="lock timeout"):
        CHANGES["configure"]()


@pytest.fixture
def queue_waits(transactional_db, monkeypatch):
    """The lock_timeout of each call that locks a queue."""
    Queue.objects.create_queue("jobs")
    waits, lock_queue = [], PostgreSQLQueues.lock_queue

    def record(store, name):
        waits.extend(value for (value,) in execute(connection, "SHOW lock_timeout"))
        lock_queue(store, name)

    monkeypatch.setattr(PostgreSQLQueues, "lock_queue", record)
    return waits


@pytest.mark.parametrize(("own", "wait"), [("0", "3s"), ("1min", "3s"), ("2500ms", "2500ms")])
def test_first_attempt_of_a_change_outlasts_slow_senders(queue_waits, monkeypatch, own, wait):
    monkeypatch.setattr(lock_waits, "time", SimpleNamespace(monotonic=lambda: 0))

    with transaction.atomic():
        execute(connection, f"SET LOCAL lock_timeout = '{own}'")
        CHANGES["configure"]()

    assert queue_waits[0] == wait


def test_every_eighth_attempt_of_a_change_is_long(pauses, first, queue_waits):
    first.sql(SENDER)
    pauses += [list] * 8 + [first.commit]

    CHANGES["configure"]()

    assert queue_waits[:10] == ["20ms", *["5ms"] * 7, "20ms", "5ms"]


def test_change_succeeds_at_the_end_of_the_projects_timeout(pauses, first):
    Queue.objects.create_queue("jobs")
    first.sql(SENDER)
    execute(connection, "SET lock_timeout = '2500ms'")
    pauses += [list, list, first.commit]

    assert CHANGES["configure"]().dedup_window_ms == 60_000
    assert lock_waits.time.monotonic() == 2.5


def test_first_attempt_of_a_change_detects_a_deadlock(transactional_db, caplog, monkeypatch):
    monkeypatch.setattr(lock_waits, "LONG_WAIT", PATIENCE)
    Queue.objects.create_queue("jobs")
    both_have_enqueued = Barrier(2, timeout=PATIENCE)

    def change():
        with transaction.atomic():
            execute(connection, "SET LOCAL deadlock_timeout = '300ms'")  # above a brief attempt
            enqueue("jobs", None)
            both_have_enqueued.wait()
            CHANGES["configure"]()

    errors = [thread.end() for thread in (Running(change), Running(change))]

    assert {type(error) for error in errors} == {TransactionConflict, type(None)}
    assert caplog.messages == []
