"""A task waits long for SQLite's write lock, except where that may be a deadlock."""

import os
from threading import Event

import pytest
from django.db import connections, transaction

from django_mqlite.conf import sqlite_options
from django_mqlite.worker.running import write_lock
from django_mqlite.worker.running.handler_connections import handler_thread, report_stalled_writers
from tests.support import engines
from tests.support.engines import Running, execute
from tests.support.waiting import PATIENCE, wait_until
from tests.support.workers import WorkerRouter

ENGINES = {"django_mqlite.sqlite3": dict, "django.db.backends.sqlite3": sqlite_options}


@pytest.mark.parametrize(
    ("way", "pool", "stalled_after", "reason"),
    [
        ("log", ["--threads=2"], 3_600, "QueueHandler"),
        ("renew", ["--threads=2"], 3_600, "QueueHandler"),
        ("file", ["--threads=2"], 0.5, "without a query"),
        ("progress", ["--threads=1", "--processes=2"], 0.5, "without a query"),
    ],
)
def test_deadlock_with_a_lock_of_the_project_costs_one_attempt(
    database, settings, set_constants, way, pool, stalled_after, reason
):
    from tests.support.worker_app import deadlocks  # noqa: PLC0415 - Windows has no fcntl

    settings.DATABASE_ROUTERS = [WorkerRouter()]
    set_constants({"worker.running.write_lock.STALLED_AFTER": stalled_after})
    for task in (deadlocks.inside, deadlocks.outside):
        task.enqueue(way, str(database.beside))

    worker = database.start(
        "--queues=jobs", *pool, MQLITE_TEST_TIMEOUT="0.5", MQLITE_TEST_IMPORT=deadlocks.__name__
    )

    database.wait_empty()
    assert database.rows("SELECT queue FROM worker_app_effect") == [("inside",), ("outside",)]
    assert reason in worker.output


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
    has_decided, decide = Event(), write_lock._reason_to_give_up
    monkeypatch.setattr(
        write_lock, "_reason_to_give_up", lambda connection: decide(connection) or has_decided.set()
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
