"""Tools of the project wrap the driver's connections, or the execution of queries.

The nox session `agents` runs the real tools that these stand-ins imitate.
"""

import sqlite3
from contextlib import closing, contextmanager
from functools import partial

import pytest
from django.core.management import call_command
from django.db import OperationalError, connection, connections, transaction

from django_mqlite import enqueue
from django_mqlite.models import Message
from django_mqlite.task_backend import waiting
from django_mqlite.transactions import service_connection
from django_mqlite.utils.foreign_code import own_wrapper
from tests.support.engines import configured, execute
from tests.support.waiting import PATIENCE

from . import calls

pytestmark = pytest.mark.django_db(transaction=True)


class Proxy:
    """Forward attributes. Unlike the agents' proxies, it does not even imitate `__class__`."""

    def __init__(self, wrapped):
        vars(self)["__wrapped__"] = wrapped

    def __getattr__(self, name):
        return getattr(self.__wrapped__, name)

    def __setattr__(self, name, value):
        setattr(self.__wrapped__, name, value)


@pytest.fixture
def proxied(monkeypatch):
    """Put every new connection of the driver behind a proxy, as monitoring agents do."""

    def proxy(connect, *args, **kwargs):
        return Proxy(connect(*args, **kwargs))

    for driver in {connection.Database, sqlite3.dbapi2}:  # pysqlite3 is opened through the latter
        monkeypatch.setattr(driver, "connect", partial(proxy, driver.connect))
    connection.close()
    connection.ensure_connection()
    assert type(connection.connection) is Proxy
    yield
    connection.close()


@pytest.mark.sample
@pytest.mark.not_on_libsql("agents do not know its driver")
def test_worker_and_wait_work_behind_proxies(proxied, make_queue, set_tasks, monkeypatch):
    set_tasks(QUEUES=["default"])
    make_queue("default")
    monkeypatch.setattr(waiting, "is_test_run", lambda: False)
    results = [calls.echo.enqueue("plain"), calls.step.enqueue("atomic")]
    with pytest.raises(TimeoutError):
        results[0].wait(timeout=0.01)

    call_command("runworker", "--burst", "--queues=default", "--skip-checks")

    assert [result.wait(timeout=PATIENCE).status for result in results] == ["SUCCESSFUL"] * 2


@pytest.mark.postgresql_only("is about the waits of psycopg")
def test_silence_behind_a_proxy_is_limited_only_inside_the_block(proxied, monkeypatch):
    def sleep(seconds):
        with monkeypatch.context() as patch:
            patch.setattr("django_mqlite.transactions.postgresql.ANSWER_TIMEOUT", 0.05)
            return execute(connection, f"SELECT pg_sleep({seconds})")

    with service_connection("default"):
        pid = connection.connection.info.backend_pid

    assert sleep(0.3) == [("",)]
    with service_connection("default"), pytest.raises(OperationalError, match="silent"):
        sleep(PATIENCE)

    connection.close()
    execute(connection, f"SELECT pg_terminate_backend({pid}, 60000)")


@pytest.mark.sqlite_only("PostgreSQL is backed up by its own tools")
def test_backup_works_behind_proxies(proxied, queue, tmp_path):
    enqueue("jobs", b"kept")

    call_command("mqlite", "backup", str(tmp_path / "copy"))

    with closing(sqlite3.connect(tmp_path / "copy")) as copy:
        assert copy.execute("SELECT body FROM mqlite_messages").fetchall() == [(b"kept",)]


def positional_only(run, sql, params, many, context):
    """Add a parameter, and on PostgreSQL a first statement, as pgtrigger.ignore() does."""
    if connection.vendor != "postgresql":
        return run(sql, params and [*params], many, context)
    cursor = run(f"SELECT %s; {sql}", ["added", *(params or ())], many, context)
    while cursor.nextset():
        pass
    return cursor


@pytest.mark.sample
def test_operations_pass_a_wrapper_for_positional_parameters(tasks_queue):
    with connection.execute_wrapper(positional_only):
        kept, cancelled = calls.echo.enqueue("100%s"), calls.echo.enqueue("cancelled")
        with transaction.atomic():
            assert cancelled.cancel()
        (message,) = Message.objects.claim("default")
        message.set_progress(0.5, "half")
        kept.refresh()

    assert (kept.args, kept.status, kept.progress["text"]) == (["100%s"], "RUNNING", "half")
    assert list(Message.objects.values_list("message_id", flat=True)) == [kept.id]


@pytest.mark.postgresql_only("is about isolation levels")
def test_isolation_level_is_set_before_the_statement_of_a_wrapper(queue):
    with configured(OPTIONS={"isolation_level": 4}), connection.execute_wrapper(positional_only):
        message = enqueue("jobs", 1)

    assert Message.objects.claim("jobs") == [message]


@contextmanager
def parameter_types(decorate=lambda wrapper: wrapper):
    """Yield the types of the parameters that an execute wrapper gets."""
    types = set()

    def watch(run, sql, params, *others):
        if params:
            types.add(type(params))
        return run(sql, params, *others)

    with connections["default"].execute_wrapper(decorate(watch)):
        yield types


@pytest.mark.postgresql_only("is about server-side binding")
@pytest.mark.parametrize("option", ["server_side_binding", "cursor_factory"])
def test_parameters_keep_their_names_with_server_side_binding(make_queue, option):
    value = connection.Database.Cursor if option == "cursor_factory" else True

    with configured(OPTIONS={option: value}), parameter_types() as types:
        make_queue("jobs")  # PostgreSQL could not infer the type of each separate use of a name
        message = enqueue("jobs", 1)

    assert dict in types
    assert Message.objects.claim("jobs") == [message]


def test_own_wrappers_cause_no_conversion(queue):
    with parameter_types(own_wrapper) as types:
        enqueue("jobs", 1)

    assert types == {dict}
