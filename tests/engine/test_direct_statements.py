"""The queue bypasses Django's cursor only while nothing observes it."""

import gc
import weakref
from contextlib import contextmanager, suppress
from functools import wraps
from unittest.mock import patch

import pytest
from django.db import IntegrityError, OperationalError, transaction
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
        assert connection.is_unobserved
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


def fail(*arguments):
    raise KeyError


def fail_in_a_savepoint(connection):
    with suppress(KeyError), transaction.atomic("direct"):
        connection.cursor().execute("INSERT INTO items VALUES (2, NULL)")
        fail()


ENDINGS = {
    "commit": lambda connection: None,
    "error": fail,
    "error in a savepoint": fail_in_a_savepoint,
    "marked for rollback": lambda connection: connection.set_rollback(True),
    "failed commit": lambda connection: connection.cursor().execute("UPDATE items SET other = 9"),
    "failed hook": lambda connection: connection.on_commit(fail),
    "closed": lambda connection: connection.close(),
    "durable block": lambda connection: transaction.atomic("direct", durable=True).__enter__(),
}
ITEMS = "CREATE TABLE items (id PRIMARY KEY, other REFERENCES items DEFERRABLE INITIALLY DEFERRED)"


def state_of(connection):
    """Return the flags and the lengths of the lists, including any that a later Django adds."""
    state = {k: len(v) if isinstance(v, list) else v for k, v in vars(connection).items()}
    del state["run_commit_hooks_on_set_autocommit_on"]  # Django leaves it set after a failed hook
    return {name: value for name, value in state.items() if isinstance(value, int)}


def history_of(path, block, ending):
    history = []
    with database("direct", str(path)) as connection:
        connection.cursor().execute(ITEMS)
        assert connection.can_begin_directly
        try:
            with block(connection):
                connection.cursor().execute("INSERT INTO items VALUES (1, NULL)")
                connection.on_commit(lambda: history.append(state_of(connection)))
                history.append(state_of(connection))
                ending(connection)
        except (KeyError, RuntimeError, IntegrityError) as error:
            history.append(type(error))
        history.append(state_of(connection))
        rows = connection.cursor().execute("SELECT id FROM items").fetchall()
        return history, rows, connection.connection.in_transaction


@pytest.mark.parametrize("ending", ENDINGS.values(), ids=ENDINGS)
def test_direct_atomic_behaves_like_atomic(django_db_blocker, tmp_path, ending):
    with django_db_blocker.unblock():
        direct = history_of(tmp_path / "a", write_transaction, ending)
        usual = history_of(tmp_path / "b", lambda connection: transaction.atomic("direct"), ending)

    assert direct == usual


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
