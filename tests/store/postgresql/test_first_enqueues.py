"""A new connection stores plain messages without mqlite_enqueue(), and under the same rules."""

from datetime import UTC, datetime
from functools import partial

import pytest
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext

from django_mqlite import GroupRequired, QueueNotFound, enqueue
from django_mqlite.models import Message, Queue
from django_mqlite.store.base.postgresql_locks import LISTENERS
from django_mqlite.store.base.statement import Statement
from django_mqlite.store.database.transactions import REQUEST_NOTIFICATIONS
from django_mqlite.store.enqueue import postgresql as store
from django_mqlite.store.enqueue.postgresql import FIRST_ENQUEUES
from django_mqlite.utils.validation import MAX_INTEGER
from tests.crash.test_database_server import PGBOUNCER, pooler  # noqa: F401 - a fixture
from tests.store.postgresql.test_round_trip_parity import (
    AWKWARD,
    ENQUEUES,
    attributes_of,
    rows_of,
    start_again,
)
from tests.support.engines import configured, execute
from tests.support.sessions import Caller
from tests.support.worker_app.tasks import double_async

pytestmark = [
    pytest.mark.postgresql_only("SQLite has no function for enqueues"),
    pytest.mark.django_db(transaction=True),
]

INSERT, FUNCTION, NOTIFY = "INSERT INTO mqlite_messages", "SELECT mqlite_enqueue", "NOTIFY mqlite"

send = partial(enqueue, "jobs", None)


@pytest.fixture(autouse=True)
def jobs(transactional_db):
    return Queue.objects.create_queue("jobs")


def statements_of(action) -> list[str]:
    """Return the beginning of each statement, except the notifications."""
    return [name for name in all_statements_of(action) if name != NOTIFY]


def all_statements_of(action) -> list[str]:
    with CaptureQueriesContext(connection) as captured:
        action()
    return [query["sql"].partition("(")[0].strip() for query in captured]


def on_new_connection(action) -> list[str]:
    connection.close()
    return statements_of(action)


def server_time() -> datetime:
    return execute(connection, "SELECT date_trunc('milliseconds', clock_timestamp())")[0][0]


# Which statement runs


@pytest.mark.parametrize(
    "action", [send, partial(double_async.enqueue, 1)], ids=["message", "task"]
)
def test_first_enqueue_is_one_insert_and_does_not_load_plpgsql(action):
    Queue.objects.create_queue("default")

    assert on_new_connection(action) == [INSERT]
    assert execute(connection, "SELECT current_setting('plpgsql.check_asserts', true)") == [(None,)]


def test_each_connection_changes_to_the_function_after_its_first_enqueues():
    for _ in range(2):
        statements = on_new_connection(lambda: [send() for _ in range(FIRST_ENQUEUES + 2)])

        assert statements == [INSERT] * FIRST_ENQUEUES + [FUNCTION] * 2


def test_connection_that_has_called_the_function_keeps_using_it():
    assert on_new_connection(lambda: [send(delay=1), send()]) == [FUNCTION] * 2


def test_connection_of_a_pool_is_not_new_in_the_next_request():
    with configured(OPTIONS={"pool": {"min_size": 1, "max_size": 1}}, CONN_MAX_AGE=0):
        requests = [on_new_connection(send) for _ in range(FIRST_ENQUEUES + 1)]

    assert requests == [[INSERT]] * FIRST_ENQUEUES + [[FUNCTION]]


@pytest.mark.skipif(not PGBOUNCER, reason="POOLER NOT TESTED: pgbouncer was not found")
def test_new_connections_to_a_pooler_use_the_function(subprocesses, pooler):  # noqa: F811
    with configured(HOST="127.0.0.1", PORT=pooler):
        requests = [on_new_connection(send) for _ in range(3)]

    assert requests == [[INSERT], [FUNCTION], [FUNCTION]]
    assert Message.objects.count() == 3


def test_queue_with_rules_costs_a_second_statement_only_once():
    Queue.objects.create_queue("fair", fair=True)

    requests = [on_new_connection(partial(enqueue, name, 1)) for name in ("fair", "fair", "jobs")]

    assert requests == [[INSERT, FUNCTION], [FUNCTION], [INSERT]]


# The same outcome

TEXTS = ("message_id", "correlation_id", "reply_to", "subject")

CASES = [
    *ENQUEUES,
    ({}, dict.fromkeys(TEXTS, AWKWARD) | {"content_type": "text/x"}),
    ({}, {name: name for name in TEXTS} | {"priority": 1, "max_attempts": 2}),
    ({}, {"priority": -MAX_INTEGER}),
    ({}, {"delay": 5}),
    ({}, {"ttl": 5}),
    ({}, {"visible_at": datetime(2030, 1, 1, tzinfo=UTC)}),
    ({"default_ttl": 9}, {}),
    ({"dedup_window": 9}, {}),
    ({"ordering_mode": "strict_fifo"}, {}),
    ({"fair": True}, {}),
    ({"max_in_flight_per_key": 1}, {}),
    ({"max_in_flight_per_key": 1}, {"limit_key": "a"}),
    ({"rate_per_key": "1/s"}, {}),
    ({"max_in_flight": 1, "rate": "1/s"}, {}),
]


@pytest.mark.parametrize("binding", [{}, {"server_side_binding": True}], ids=["client", "server"])
def test_first_enqueues_store_and_return_the_same_as_the_function(clock, monkeypatch, binding):
    def outcome(first_enqueues, queue_options, options):
        start_again()
        Queue.objects.create_queue("jobs", **queue_options)
        monkeypatch.setattr(store, "FIRST_ENQUEUES", first_enqueues)
        store._enqueues.clear()
        store._function_queues.clear()
        messages = [enqueue("jobs", bytes(range(256)), **options) for _ in range(2)]
        return [attributes_of(message) for message in messages], rows_of("mqlite_messages")

    with configured(OPTIONS=binding):
        for case in CASES:
            assert outcome(2, *case) == outcome(0, *case), case


def test_first_enqueue_is_rolled_back_with_the_callers_transaction():
    connection.close()

    with transaction.atomic():
        assert statements_of(send) == [INSERT]
        transaction.set_rollback(True)

    assert not Message.objects.exists()


def test_first_enqueue_notifies_only_for_a_listener(first):
    def notifies():
        connection.close()
        statements = all_statements_of(send)
        assert statements[0] == INSERT
        return NOTIFY in statements

    assert not notifies()

    first.sql(REQUEST_NOTIFICATIONS)
    assert notifies()

    first.sql("SELECT pg_advisory_unlock_all()")
    first.sql("INSERT INTO mqlite_meta VALUES ('worker:b', '{}', 0)")  # release 0.1.0, which polls
    assert not notifies()


def test_execute_wrapper_that_is_added_later_sees_no_notification(first):
    def record(execute, sql, *arguments):
        seen.append(sql)
        return execute(sql, *arguments)

    seen = []
    first.sql(REQUEST_NOTIFICATIONS)
    send()

    with connection.execute_wrapper(record):
        assert NOTIFY in all_statements_of(send)

    assert seen
    assert NOTIFY not in seen


def test_inlined_bucket_is_that_of_the_function():
    names = ["jobs", "a", "A.b_c-9", "x" * 128, AWKWARD, *(f"queue-{n}" for n in range(200))]
    both = f"SELECT {store.BUCKET}, mqlite_bucket(%(queue)s, '')"

    inlined, called = zip(*(Statement(both).one(connection, queue=n) for n in names), strict=True)

    assert inlined == called
    assert len(set(called)) > 100


@pytest.mark.parametrize("is_listening", [False, True])
def test_inlined_check_for_listeners_is_that_of_the_function(first, is_listening):
    if is_listening:
        first.sql(REQUEST_NOTIFICATIONS)
    held = "SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()"

    answers = execute(connection, f"SELECT {store.HAS_LISTENER}, NOT mqlite_is_free({LISTENERS})")

    assert answers == [(is_listening, is_listening)]
    assert execute(connection, held) == []


def test_first_enqueue_does_not_open_the_table_of_workers():
    connection.close()

    with transaction.atomic():
        send()
        locks = "SELECT relation::regclass::text FROM pg_locks WHERE pid = pg_backend_pid()"
        opened = {table for (table,) in execute(connection, locks)}

    assert "mqlite_queues" in opened
    assert "mqlite_meta" not in opened


# Beside other transactions


def waiting_sender(change):
    """Start a first enqueue during a change of the queue, which is then committed."""
    operator, sender = Caller(), Caller()
    operator.inside(change)
    sender.start(send)
    sender.wait_for_lock()
    operator.commit()
    return sender


def test_first_enqueue_follows_the_ordering_that_it_has_waited_for():
    sender = waiting_sender(lambda: Queue.objects.configure("jobs", ordering_mode="group_fifo"))

    with pytest.raises(GroupRequired):
        sender.end()


def test_first_enqueue_reports_a_deletion_that_it_has_waited_for():
    sender = waiting_sender(lambda: Queue.objects.delete_queue("jobs"))

    with pytest.raises(QueueNotFound):
        sender.end()


def test_first_enqueue_holds_the_queue_lock_and_the_row_until_the_commit(first):
    sender = Caller()
    sender.inside(send)

    queue_lock = first.sql(
        "SELECT pg_try_advisory_xact_lock(1836149764, mqlite_bucket('jobs', ''))"
    )
    rows = first.sql("SELECT name FROM mqlite_queues WHERE name = 'jobs' FOR UPDATE SKIP LOCKED")
    sender.commit()

    assert (queue_lock, rows) == ([(False,)], [])


def test_first_enqueue_reads_the_servers_time_after_its_wait(first):
    first.begin()
    first.sql("SELECT FROM mqlite_queues FOR UPDATE")
    sender = Caller()
    sender.start(send)
    sender.wait_for_lock()
    first.sql("SELECT pg_sleep(0.002)")  # the time is stored in milliseconds
    released = server_time()
    first.commit()

    message = sender.end()

    assert released <= message.enqueued_at == message.visible_at <= server_time()


def test_serializable_first_enqueue_does_not_lock_whole_tables():
    execute(connection, "ANALYZE mqlite_meta, mqlite_queues")  # small tables invite a scan
    connection.close()

    with transaction.atomic():
        execute(connection, "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
        send()
        locked = execute(
            connection,
            """SELECT relation::regclass::text FROM pg_locks JOIN pg_class ON oid = relation
                WHERE mode = 'SIReadLock' AND locktype = 'relation' AND pid = pg_backend_pid()
                  AND relname IN ('mqlite_meta', 'mqlite_queues')""",
        )

    assert locked == []


def test_missing_queue_is_not_remembered_as_one_with_rules():
    connection.close()

    with pytest.raises(QueueNotFound):
        enqueue("later", None)

    assert "later" not in store._function_queues
