"""A task waits long for SQLite's write lock, except where that may be a deadlock."""

import logging
import os
from contextvars import ContextVar
from threading import Event, get_ident

import pytest
from django.db import connections, transaction

from django_mqlite.conf import sqlite_options
from django_mqlite.worker.running import write_lock
from django_mqlite.worker.running.handler_connections import handler_thread, report_stalled_writers
from django_mqlite.worker.running.log_handlers import postponing_log_records
from tests.support import engines
from tests.support.engines import Running, execute
from tests.support.waiting import PATIENCE, wait_until
from tests.support.workers import WorkerRouter

ENGINES = {"django_mqlite.sqlite3": dict, "django.db.backends.sqlite3": sqlite_options}


@pytest.mark.parametrize(
    ("way", "pool", "retries"),
    [
        ("log", ["--threads=2"], 0),
        ("file", ["--threads=2"], 1),
        ("progress", ["--threads=1", "--processes=2"], 1),
    ],
)
def test_tasks_that_lock_in_opposite_order_save_each_row_once(
    database, settings, set_constants, way, pool, retries
):
    from tests.support.worker_app import deadlocks  # noqa: PLC0415 - Windows has no fcntl

    settings.DATABASE_ROUTERS = [WorkerRouter()]
    set_constants({"worker.running.write_lock.STALLED_AFTER": 0.5 if retries else 3_600})
    for task in (deadlocks.inside, deadlocks.outside):
        task.enqueue(way, str(database.beside))

    worker = database.start(
        "--queues=jobs", *pool, MQLITE_TEST_TIMEOUT="0.5", MQLITE_TEST_IMPORT=deadlocks.__name__
    )

    database.wait_empty()
    rows = database.rows("SELECT queue FROM worker_app_effect")
    assert sorted(rows) == [("inside",), ("outside",)]
    assert ("without a query" in worker.output) == bool(retries)


@pytest.fixture(params=ENGINES)
def shop(request, tmp_path, monkeypatch, django_db_blocker):
    """The connection of a handler, in a project that never waits for the write lock."""
    monkeypatch.setitem(engines.SETTINGS, "ENGINE", request.param)
    monkeypatch.setattr(write_lock, "RETRY_INTERVAL", 0.01)
    with (
        django_db_blocker.unblock(),
        engines.database("shop", tmp_path / "db", **ENGINES[request.param](timeout=0)) as shop,
        handler_thread("shop"),
    ):
        execute(shop, "CREATE TABLE t (a)")
        yield shop


def write():
    with handler_thread("shop"):
        execute(connections["shop"], "INSERT INTO t VALUES (1)")


def test_handler_outlasts_a_slow_transaction_despite_an_old_report(shop, tmp_path, monkeypatch):
    has_decided, decide = Event(), write_lock._is_writer_stalled
    monkeypatch.setattr(
        write_lock, "_is_writer_stalled", lambda connection: decide(connection) or has_decided.set()
    )
    (tmp_path / "db-stalled").touch()
    os.utime(tmp_path / "db-stalled", (0, 0))

    with transaction.atomic("shop"):
        report_stalled_writers()
        waiter = Running(write)
        assert has_decided.wait(PATIENCE)

    assert waiter.end() is None
    assert execute(shop, "SELECT * FROM t") == [(1,)]


def test_handler_gives_up_while_another_is_stalled(shop, tmp_path, monkeypatch):
    monkeypatch.setattr(write_lock, "STALLED_AFTER", 0)

    with transaction.atomic("shop"):
        waiter = Running(write)
        wait_until(lambda: report_stalled_writers() or not waiter.is_alive(), "the wait to end")
    report_stalled_writers()

    assert "database is locked: a task has held" in str(waiter.end())
    assert not (tmp_path / "db-stalled").exists()


@pytest.mark.parametrize("rolls_back", [False, True])
def test_records_for_a_busy_log_handler_keep_their_order_and_context(shop, capsys, rolls_back):
    customer, is_busy = ContextVar("customer", default="nobody"), Event()

    class SavesRows(logging.Handler):
        def emit(self, record):
            assert record.thread == get_ident()
            is_busy.set()
            text = f"{record.getMessage()} for {customer.get()}"
            execute(connections["shop"], "INSERT INTO t VALUES (%s)", [text])

    handler = SavesRows()
    handler.addFilter(lambda record: record.msg != "filtered")

    def log(text, *args):
        handler.handle(logging.makeLogRecord({"msg": text, "args": args}))

    with postponing_log_records("shop"):
        with transaction.atomic("shop"):
            waiter = Running(handler_thread("shop")(log), "outside")
            assert is_busy.wait(PATIENCE)
            customer.set("Ada")
            state = ["unpaid"]
            for record in (["first"], ["filtered"], ["%d", "broken"], ["%s", state]):
                log(*record)
            customer.set("Alan")
            state[0] = "paid"
            shop.set_rollback(rolls_back)
        assert waiter.end() is None

    rows = [text for (text,) in execute(shop, "SELECT * FROM t")]
    assert rows == ["outside for nobody", "first for Ada", "['unpaid'] for Ada"]
    assert "TypeError" in capsys.readouterr().err
