"""The undocumented parts of Django, asyncio and psycopg that transactions and models use."""

import asyncio
import inspect
import multiprocessing
import threading
from unittest.mock import Mock

import pytest
from django.db import connection, connections, models, transaction
from django.db.backends.sqlite3 import base, creation
from django.db.migrations import RunSQL
from django.dispatch import Signal

from django_mqlite import enqueue
from django_mqlite.models import Message
from django_mqlite.querysets import MessageQuerySet
from django_mqlite.transactions.django_internals import (
    check_before_next_query,
    is_only_in_test_case,
    newest_commit_hooks,
)
from django_mqlite.transactions.own_connections import without_tracing
from tests.support.waiting import PATIENCE

pytestmark = pytest.mark.sample


def test_from_testcase_marks_only_the_atomic_blocks_of_a_test_case(db):
    assert connection.atomic_blocks
    assert is_only_in_test_case(connection)
    with transaction.atomic():
        assert not is_only_in_test_case(connection)


def test_run_on_commit_has_the_pending_hooks_in_their_order(db):
    transaction.on_commit(list)
    transaction.on_commit(dict)
    with transaction.atomic():
        transaction.on_commit(set)
        transaction.set_rollback(True)

    assert newest_commit_hooks(connection, 2) == [list, dict]


def test_query_set_reads_its_rows_in_fetch_all(queue, monkeypatch):
    calls, fetch_all = [], models.QuerySet._fetch_all
    monkeypatch.setattr(models.QuerySet, "_fetch_all", lambda self: calls.append(fetch_all(self)))

    assert list(Message.objects.values_list("pk")) == []
    assert calls


def test_queryset_class_of_a_manager_is_the_class_of_its_query_sets():
    assert type(Message.objects.all()) is MessageQuerySet


def test_model_state_of_a_built_instance_is_that_of_a_loaded_one(queue):
    built = enqueue("jobs", None)

    loaded = vars(Message.objects.get()._state)
    assert {name: getattr(built._state, name) for name in loaded} == loaded


@pytest.mark.parametrize(
    ("method", "parameters"),
    [
        (base.DatabaseWrapper._set_autocommit, ["self", "autocommit"]),
        (base.DatabaseWrapper._start_transaction_under_autocommit, ["self"]),
        (base.SQLiteCursorWrapper.convert_query, ["self", "query", "param_names"]),
        (creation.DatabaseCreation._clone_test_db, ["self", "suffix", "verbosity", "keepdb"]),
        (creation.DatabaseCreation._destroy_test_db, ["self", "test_database_name", "verbosity"]),
        (RunSQL._run_sql, ["self", "schema_editor", "sqls"]),
    ],
    ids=lambda value: getattr(value, "__name__", ""),
)
def test_overridden_method_exists_with_its_parameters(method, parameters):
    assert list(inspect.signature(method).parameters) == parameters


def test_get_running_loop_with_an_underscore_returns_none_instead_of_raising():
    async def has_its_loop():
        return asyncio._get_running_loop() is asyncio.get_running_loop()

    assert asyncio._get_running_loop() is None
    assert asyncio.run(has_its_loop())


@pytest.mark.postgresql_only("the timeout of a worker's connection is built on psycopg's wait()")
def test_psycopg_wait_resumes_an_exchange_while_the_server_is_silent(db, monkeypatch):
    connection.ensure_connection()
    driver = connection.connection

    def cancelled_when_silent(exchange):
        ready = None
        while True:
            try:
                ready = yield exchange.send(ready)
            except StopIteration as end:
                return end.value
            if not ready:
                driver.cancel()

    def wait(exchange, *args, **options):
        return type(driver).wait(driver, cancelled_when_silent(exchange), *args, **options)

    monkeypatch.setitem(vars(driver), "wait", wait)

    with pytest.raises(connection.Database.errors.QueryCanceled):
        driver.execute("SELECT pg_sleep(%s)", [PATIENCE])


def test_create_cursor_makes_plain_and_chunked_cursors(db, monkeypatch):
    create = Mock(wraps=connection.create_cursor)
    monkeypatch.setitem(vars(connections["default"]), "create_cursor", create)

    with connection.cursor(), connection.chunked_cursor():
        assert create.call_count == 2


@pytest.mark.parametrize("is_logged", [False, True])
def test_untraced_cursor_calls_execute_with_wrappers(db, monkeypatch, is_logged):
    wrapper, traced = Mock(wraps=lambda execute, *arguments: execute(*arguments)), Mock()
    own = connections["default"]

    with monkeypatch.context() as patch, own.execute_wrapper(wrapper):
        patch.setattr(own, "force_debug_cursor", is_logged)
        patch.setattr("django.db.backends.utils.CursorWrapper.execute", traced)
        with without_tracing(own), without_tracing(own):
            assert Message.objects.count() == 0
        with own.cursor() as cursor:
            cursor.execute("SELECT 1")

    assert (wrapper.call_count, traced.call_count) == (1, 1)


@pytest.mark.postgresql_only("SQLite's connections are never tested")
@pytest.mark.django_db(transaction=True)
def test_health_check_enabled_and_done_make_django_replace_a_connection():
    connection.ensure_connection()
    connection.connection.close()

    check_before_next_query(connection)

    with connection.cursor() as cursor:
        assert cursor.execute("SELECT 1").fetchall() == [(1,)]


@pytest.mark.postgresql_only("only PostgreSQL has a pool")
def test_connection_pools_lists_the_pools_and_their_check_can_be_replaced(db):
    wrapper = connection.copy("pooled")
    wrapper.settings_dict.update(OPTIONS={"pool": {"min_size": 1}}, CONN_HEALTH_CHECKS=True)
    pool = wrapper.pool
    try:
        assert list(type(wrapper)._connection_pools.values()) == [pool]
        assert pool._check is pool.check_connection

        pool._check = check = Mock()
        pool.open()
        with pool.connection() as driver:
            check.assert_called_once_with(driver)
    finally:
        wrapper.close_pool()


def test_save_table_gets_raw_first_and_the_database_fifth():
    names = list(inspect.signature(models.Model._save_table).parameters)

    assert (names[1], names[5]) == ("raw", "using")


# apps.py


def test_signal_calls_the_list_receivers_in_order():
    signal = Signal()
    signal.connect(lambda **_: "first", weak=False)
    signal.connect(lambda **_: "second", weak=False)

    signal.receivers.insert(0, signal.receivers.pop())

    assert [answer for _, answer in signal.send(None)] == ["second", "first"]


# sqlite3/spares.py


def test_threading_calls_its_exit_functions_when_it_shuts_down():
    assert "_threading_atexits.append" in inspect.getsource(threading._register_atexit)
    assert "_threading_atexits" in inspect.getsource(threading._shutdown)
    assert "threading._shutdown()" in inspect.getsource(multiprocessing.Process._bootstrap)
