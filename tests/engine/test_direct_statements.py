"""The queue bypasses Django's cursor only while nothing observes it."""

import gc
import weakref
from contextlib import contextmanager
from functools import wraps
from unittest.mock import patch

import pytest
from django.db import OperationalError, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.utils import CursorWrapper
from django.test.utils import CaptureQueriesContext

from django_mqlite.store.base.statement import Statement
from django_mqlite.transactions.sqlite import write_transaction
from tests.support.engines import database

ECHO = Statement("SELECT %(value)s || '%%'")


@pytest.fixture
def connection(django_db_blocker):
    with django_db_blocker.unblock(), database("direct", ":memory:") as connection:
        connection.ensure_connection()
        assert connection.direct_execute
        yield connection


@contextmanager
def replaced(owner, name):
    """Wrap a method as monitoring tools do; yield its calls."""
    calls, original = [], getattr(owner, name)

    @wraps(original)
    def record(*arguments):
        calls.append(arguments)
        return original(*arguments)

    with patch.object(owner, name, record):
        yield calls


@contextmanager
def wrapped(connection):
    calls = []
    with connection.execute_wrapper(lambda execute, *call: calls.append(call) or execute(*call)):
        yield calls


OBSERVERS = {
    "query log": CaptureQueriesContext,
    "execute_wrapper": wrapped,
    "cursor of the connection": lambda connection: replaced(connection, "cursor"),
    "cursor of the class": lambda _: replaced(BaseDatabaseWrapper, "cursor"),
    "ensure_connection": lambda _: replaced(BaseDatabaseWrapper, "ensure_connection"),
    "execute": lambda _: replaced(CursorWrapper, "execute"),
}


@pytest.mark.parametrize("observer", OBSERVERS)
def test_observer_sees_every_statement(connection, observer):
    with OBSERVERS[observer](connection) as calls:
        observed = ECHO.value(connection, value="a")
        ECHO.run(connection, value="a")

    assert len(calls) == 2
    assert observed == ECHO.value(connection, value="a") == "a%"


def test_direct_statement_raises_the_errors_of_django(connection):
    with pytest.raises(OperationalError, match="no such table"):
        Statement("SELECT 1 FROM nowhere").all(connection)


def test_broken_transaction_refuses_statements(connection):
    with transaction.atomic("direct"):
        transaction.set_rollback(True, "direct")

        with pytest.raises(transaction.TransactionManagementError):
            ECHO.all(connection, value="a")


@pytest.mark.parametrize("moment", ["after BEGIN", "before COMMIT"])
def test_signal_inside_atomic_leaves_no_transaction_open(connection, moment):
    def begin():
        connection.connection.execute("BEGIN IMMEDIATE")
        raise KeyboardInterrupt

    signal = {
        "after BEGIN": patch.object(connection, "_start_transaction_under_autocommit", begin),
        "before COMMIT": patch.object(
            transaction.Atomic, "__exit__", side_effect=KeyboardInterrupt
        ),
    }[moment]

    with signal, pytest.raises(KeyboardInterrupt), write_transaction(connection):
        pass

    assert connection.get_autocommit()
    assert not (connection.in_atomic_block)
    assert not (connection.connection.in_transaction)


def test_direct_statements_leave_no_references_behind(connection):
    def count_references():
        return sum(type(value) is weakref.ref for value in gc.get_objects())

    gc.collect()
    before = count_references()

    for _ in range(1_000):
        ECHO.value(connection, value="a")
        with write_transaction(connection):
            ECHO.value(connection, value="a")

    assert count_references() - before < 1_000
