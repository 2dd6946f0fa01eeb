"""An enqueue reuses a cursor of the driver, and behaves as it would with Django's."""

import pytest
from django.db import IntegrityError, OperationalError, connection, connections, transaction
from django.db.transaction import TransactionManagementError
from django.test.utils import CaptureQueriesContext

from django_mqlite import enqueue
from django_mqlite.models import Message
from django_mqlite.store.base.connection_state import state_of
from django_mqlite.transactions import service_connection
from django_mqlite.utils.validation import MAX_INTEGER
from tests.store.postgresql.round_trips import round_trip, states
from tests.support.engines import Running, configured, execute

pytestmark = [
    pytest.mark.postgresql_only("is about the cursors of psycopg"),
    pytest.mark.django_db(transaction=True),
    pytest.mark.usefixtures("queue", "unobserved"),
]


def reused_cursor():
    return state_of(connections["default"]).reused_cursor


def end_connection(first) -> None:
    first.sql(f"SELECT pg_terminate_backend({connection.connection.info.backend_pid}, 60000)")


def test_engine_need_not_set_an_isolation_level():
    """Django sets it in get_new_connection(), which an engine with its own pool replaces."""
    with configured():
        del connections["default"].isolation_level

        message = enqueue("jobs", 1)

        assert Message.objects.claim("jobs") == [message]


@pytest.mark.parametrize(
    "options",
    [
        {"server_side_binding": True},
        {"server_side_binding": True, "prepare_threshold": 0},
        {"isolation_level": 4},
        {"pool": {"min_size": 2}},
    ],
    ids=["server-side binding", "prepared statements", "serializable", "pool"],
)
def test_messages_are_delivered_with_any_connection_options(options):
    priorities, delivered = (0, 2**15, -(2**31) - 1, MAX_INTEGER), []

    with configured(OPTIONS=options, CONN_MAX_AGE=0):
        for priority in priorities:
            enqueue("jobs", priority, priority=priority, properties={"a": "b"})
            delivered += round_trip(delivered[-1:])[1]
            if priority < 0:
                connection.close()
                connection.ensure_connection()
        round_trip(delivered[-1:])

    assert (tuple(message.data for message in delivered), states()) == (priorities, [])


def test_enqueue_follows_a_pooled_connection_into_its_transaction():
    with configured(OPTIONS={"pool": {"min_size": 2, "max_size": 2}}, CONN_MAX_AGE=0):
        enqueue("jobs", "committed")
        returned = connection.connection
        spare = connection.pool.getconn()
        connection.pool.putconn(spare)  # the pool hands out its connections in this order
        connection.close()

        with transaction.atomic():
            assert connection.connection is not returned
            enqueue("jobs", "rolled back")
            transaction.set_rollback(True)

    assert [message.data for message in Message.objects.all()] == ["committed"]


def test_health_check_replaces_a_connection_that_has_ended(first):
    with configured(CONN_HEALTH_CHECKS=True, CONN_MAX_AGE=None):
        enqueue("jobs", 1)
        end_connection(first)
        connection.close_if_unusable_or_obsolete()  # as at the start of a request
        connection.health_check_done = False

        enqueue("jobs", 2)

    assert len(states()) == 2


def test_ended_connection_raises_djangos_error_and_is_replaced(first):
    with configured(CONN_MAX_AGE=None):
        enqueue("jobs", 1)
        end_connection(first)

        with pytest.raises(OperationalError):
            enqueue("jobs", 2)
        connection.close_if_unusable_or_obsolete()
        enqueue("jobs", 3)

    assert len(states()) == 2


def test_failed_enqueue_marks_the_transaction_for_rollback():
    with transaction.atomic():
        execute(connection, "ALTER TABLE mqlite_messages ADD CHECK (priority = 0)")
        with pytest.raises(IntegrityError):
            enqueue("jobs", None, priority=1)

        with pytest.raises(TransactionManagementError):
            enqueue("jobs", None)


def test_observers_see_the_statements_after_the_cursor_was_reused():
    wrapped = []

    def wrapper(execute, sql, *arguments):
        wrapped.append(sql)
        return execute(sql, *arguments)

    enqueue("jobs", None)
    assert reused_cursor() is not None

    with CaptureQueriesContext(connection) as logged:
        enqueue("jobs", None)
    with connection.execute_wrapper(wrapper):
        round_trip()

    assert ["'jobs'" in query["sql"] for query in logged] == [True]
    assert ["mqlite_complete_and_claim" in sql for sql in wrapped] == [True]


def test_cursor_does_not_keep_the_claimed_bodies():
    enqueue("jobs", None)

    round_trip()

    assert reused_cursor().cursor.pgresult.ntuples == 0


def test_threads_that_share_a_connection_get_their_own_ids(monkeypatch):
    shared, ids = connections["default"], {}
    fetchall = connection.Database.Cursor.fetchall

    def enqueue_second():
        connections["default"] = shared
        ids["second"] = enqueue("jobs", None).pk
        del connections["default"]

    def switch_threads(cursor):
        monkeypatch.undo()
        assert Running(enqueue_second).end() is None
        return fetchall(cursor)

    shared.inc_thread_sharing()
    monkeypatch.setattr(connection.Database.Cursor, "fetchall", switch_threads)
    try:
        ids["first"] = enqueue("jobs", None).pk
    finally:
        shared.dec_thread_sharing()

    assert ids == {"first": 1, "second": 2}


PREPARED = "SELECT count(*) FROM pg_prepared_statements"


def test_only_a_service_prepares_its_round_trip():
    with configured():
        enqueue("jobs", None)
        round_trip()
        assert execute(connection, PREPARED) == [(0,)]

    with configured(), service_connection("default"):
        for _ in range(3):
            round_trip()
        assert execute(connection, PREPARED) == [(1,)]
        assert connection.connection.prepare_threshold is None


def test_service_goes_on_after_a_rollback_has_dropped_its_prepared_statement():
    with configured(), service_connection("default"):
        round_trip()
        with transaction.atomic():
            enqueue("jobs", "rolled back")
            transaction.set_rollback(True)
        message = enqueue("jobs", "kept")

        assert round_trip()[1] == [message]
