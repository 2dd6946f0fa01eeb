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
    """Forward attributes, which is all that Django needs from a connection of the driver."""

    def __init__(self, wrapped):
        vars(self)["wrapped"] = wrapped

    def __getattr__(self, name):
        return getattr(self.wrapped, name)

    def __setattr__(self, name, value):
        setattr(self.wrapped, name, value)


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
    monkeypatch.setattr("django_mqlite.transactions.postgresql.ANSWER_TIMEOUT", 0.2)
    with service_connection("default"):
        pass

    assert execute(connection, "SELECT pg_sleep(0.4)") == [("",)]
    pid = connection.connection.info.backend_pid
    with service_connection("default"), pytest.raises(OperationalError, match="silent"):
        execute(connection, f"SELECT pg_sleep({PATIENCE})")

    connection.close()
    execute(connection, f"SELECT pg_terminate_backend({pid}, 60000)")


@pytest.mark.sqlite_only("PostgreSQL is backed up by its own tools")
def test_backup_works_behind_proxies(proxied, queue, tmp_path):
    enqueue("jobs", b"kept")

    call_command("mqlite", "backup", str(tmp_path / "copy"))

    with closing(sqlite3.Connection(tmp_path / "copy")) as copy:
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
def test_parameters_keep_their_names_with_server_side_binding(make_queue):
    with configured(OPTIONS={"server_side_binding": True}), parameter_types() as types:
        make_queue("jobs")  # PostgreSQL could not infer the type of each separate use of a name
        message = enqueue("jobs", 1)

    assert dict in types
    assert Message.objects.claim("jobs") == [message]


def test_own_wrappers_cause_no_conversion(queue):
    with parameter_types(own_wrapper) as types:
        enqueue("jobs", 1)

    assert types == {dict}
