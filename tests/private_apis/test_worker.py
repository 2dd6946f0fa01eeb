"""The private and undocumented APIs that worker/, testing/ and tracing use."""

import asyncio
import inspect
import logging
import multiprocessing.process
import multiprocessing.resource_tracker
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from contextvars import Context
from types import SimpleNamespace
from unittest import mock

import pytest
from asgiref.sync import SyncToAsync, ThreadSensitiveContext, sync_to_async
from django.core.cache import CacheHandler
from django.db import OperationalError, connections
from django.db.backends.sqlite3.base import DatabaseWrapper
from django.db.utils import DatabaseErrorWrapper
from django.utils import autoreload


@pytest.fixture
def wrapper(tmp_path, django_db_blocker):
    """A wrapper of Django's own SQLite engine."""
    settings = {"NAME": str(tmp_path / "db.sqlite3"), "OPTIONS": {}, "CONN_MAX_AGE": 0}
    wrapper = DatabaseWrapper({**connections.settings["default"], **settings})
    with django_db_blocker.unblock(), closing(wrapper):
        wrapper.ensure_connection()
        yield wrapper


# worker/surroundings/sync_threads.py


def test_asgiref_context_to_thread_executor_chooses_the_thread():
    async def thread_name():
        return await sync_to_async(lambda: threading.current_thread().name)()

    def run(executor):
        context = ThreadSensitiveContext()
        SyncToAsync.thread_sensitive_context.set(context)
        SyncToAsync.context_to_thread_executor[context] = executor
        return asyncio.run(thread_name())

    with ThreadPoolExecutor(1, thread_name_prefix="chosen") as executor:
        assert Context().run(run, executor).startswith("chosen")


# worker/surroundings/cache_clients.py


def test_caches_keeps_its_clients_as_attributes_of_connections():
    caches = CacheHandler()
    assert "_connections" in vars(caches)
    caches._connections = storage = SimpleNamespace()

    assert caches["default"] is storage.default is caches["default"]


# worker/surroundings/cleanup.py


def test_wrapper_sets_errors_occurred(wrapper):
    assert wrapper.errors_occurred is False

    with pytest.raises(OperationalError), wrapper.cursor() as cursor:
        cursor.execute("SELECT nothing FROM nowhere")

    assert wrapper.errors_occurred is True


@pytest.mark.parametrize("call", ["execute", "executemany", "fetchmany", "fetchall", "commit"])
def test_wrapper_enters_wrap_database_errors_for_each_call_of_the_driver(wrapper, call):
    arguments = {"execute": ["SELECT 1"], "executemany": ["DELETE FROM t", []]}.get(call, [])
    with wrapper.cursor() as cursor:
        cursor.execute("CREATE TABLE t (a)")
        with mock.patch.object(DatabaseErrorWrapper, "__enter__") as enter:
            getattr(wrapper if call == "commit" else cursor, call)(*arguments)

    assert enter.call_count == 1
    assert vars(wrapper)["wrap_database_errors"].wrapper is wrapper


def test_wrapper_has_close_at_and_close_if_unusable_or_obsolete(wrapper):
    assert isinstance(wrapper.close_at, float)

    wrapper.close_if_unusable_or_obsolete()

    assert wrapper.connection is None


def test_wrapper_keeps_queries_in_queries_log(wrapper):
    wrapper.force_debug_cursor = True
    with wrapper.cursor() as cursor:
        cursor.execute("SELECT 1")
    assert len(wrapper.queries) == 1

    wrapper.queries_log.clear()

    assert wrapper.queries == []


# worker/inline/connections.py


@pytest.mark.parametrize(
    ("name", "call", "arguments"),
    [
        ("create_cursor", lambda wrapper: wrapper.cursor(), (None,)),
        ("create_cursor", lambda wrapper: wrapper._cursor(name="chunked"), ("chunked",)),
        ("_commit", lambda wrapper: wrapper.commit(), ()),
        ("_rollback", lambda wrapper: wrapper.rollback(), ()),
        ("_set_autocommit", lambda wrapper: wrapper.set_autocommit(False), (False,)),
        (
            "_start_transaction_under_autocommit",
            lambda wrapper: wrapper.set_autocommit(
                False, force_begin_transaction_with_broken_autocommit=True
            ),
            (),
        ),
    ],
)
def test_wrapper_calls_the_method_that_drain_overrides(wrapper, name, call, arguments):
    with mock.patch.object(wrapper, name) as method:
        call(wrapper)

    method.assert_called_once_with(*arguments)


def test_wrapper_has_the_attributes_that_drain_shares(wrapper):
    names = {
        *("autocommit", "connection", "execute_wrappers", "force_debug_cursor"),
        *("in_atomic_block", "needs_rollback", "queries_log", "transaction_mode"),
    }

    assert names <= vars(wrapper).keys()
    assert hasattr(wrapper.wrap_database_errors, "__exit__")


# worker/processes/launch.py


def test_autoreload_has_snapshot_files_and_get_child_arguments(tmp_path, monkeypatch):
    watched = tmp_path / "watched.py"
    watched.touch()
    reloader = autoreload.StatReloader()
    monkeypatch.setattr(reloader, "watched_files", lambda: [watched])

    assert dict(reloader.snapshot_files()) == {watched: watched.stat().st_mtime}
    assert reloader.SLEEP_TIME > 0
    assert not inspect.signature(autoreload.get_child_arguments).parameters


# management/commands/rundev.py


def test_child_arguments_end_with_the_arguments_of_the_command(monkeypatch):
    monkeypatch.setattr("sys.argv", [__file__, "rundev", "8001"])

    assert autoreload.get_child_arguments()[-2:] == ["rundev", "8001"]
    assert not inspect.signature(autoreload.ensure_echo_on).parameters


# worker/surroundings/activity.py and worker/subprocesses.py


@pytest.mark.parametrize("method", multiprocessing.get_all_start_methods())
def test_every_start_method_uses_base_process_start(method):
    process = multiprocessing.get_context(method).Process

    assert process.start is multiprocessing.process.BaseProcess.start


def test_resource_tracker_has_its_module_in_its_command_line():
    source = inspect.getsource(multiprocessing.resource_tracker)

    assert "from multiprocessing.resource_tracker import main" in source


# worker/processes/open_sockets.py


def test_logging_lists_a_handler_that_belongs_to_no_logger():
    with closing(logging.NullHandler()) as handler:
        assert handler in [reference() for reference in logging._handlerList]


# tracing.py


def test_opentelemetry_keeps_its_provider_in_tracer_provider(monkeypatch):
    trace = pytest.importorskip("opentelemetry.trace")
    provider = trace.NoOpTracerProvider()

    monkeypatch.setattr(trace, "_TRACER_PROVIDER", provider)

    assert trace.get_tracer_provider() is provider


# worker/surroundings/spare_sessions.py


def test_psycopg_connection_can_be_built_around_a_connection_of_libpq():
    psycopg = pytest.importorskip("psycopg")
    pgconn, adapters = psycopg.pq.PGconn.connect_start(b"invalid"), psycopg.adapt.AdaptersMap()
    driver = psycopg.Connection(pgconn, psycopg.rows.dict_row)
    assert (driver.pgconn, driver.row_factory) == (pgconn, psycopg.rows.dict_row)
    assert driver.broken
    assert not driver.lock.locked()

    driver._adapters, driver._closed = adapters, True

    assert driver.adapters is adapters
    assert not driver.broken
