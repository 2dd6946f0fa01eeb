"""A task waits long for SQLite's write lock, but not for a log handler while it holds that lock."""

import logging
import re
from contextvars import ContextVar
from functools import partial
from threading import Event, get_ident

import pytest
from django.db import connections, transaction

from django_mqlite.conf import sqlite_options
from django_mqlite.models import Message
from django_mqlite.transactions.own_connections import past_wrappers
from django_mqlite.types import UNFINISHED
from django_mqlite.worker.surroundings import write_lock
from django_mqlite.worker.surroundings.handler_connections import handler_thread
from django_mqlite.worker.surroundings.log_handlers import postponing_log_records
from tests.support import engines
from tests.support.engines import Running, execute
from tests.support.waiting import PATIENCE, wait_until
from tests.support.workers import WorkerRouter

from . import slow_writer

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
    set_constants({"worker.surroundings.write_lock.WRITE_LOCK_TIMEOUT": 1 if retries else 3_600})
    for task in (deadlocks.inside, deadlocks.outside):
        task.enqueue(way, str(database.beside))

    worker = database.start(
        "--queues=jobs", *pool, MQLITE_TEST_TIMEOUT="0.5", MQLITE_TEST_IMPORT=deadlocks.__name__
    )

    database.wait_empty()
    rows = database.rows("SELECT queue FROM worker_app_effect")
    assert sorted(rows) == [("inside",), ("outside",)]
    assert ("will be retried" in worker.output) == bool(retries)


@pytest.mark.parametrize(
    "pool",
    ["--threads=3", pytest.param("--pool=processes --processes=3", marks=pytest.mark.exhaustive)],
)
def test_slow_atomic_task_does_not_make_its_neighbors_charge_twice(database, settings, pool):
    settings.DATABASE_ROUTERS, directory = [WorkerRouter()], database.beside
    database.queue("mqlite-mail")
    for task in (slow_writer.charge_and_enqueue, slow_writer.charge_and_mail):
        task.enqueue(str(directory))
    worker = database.start(
        *("--queues=jobs", *pool.split()),
        MQLITE_TEST_TIMEOUT="5",
        MQLITE_TEST_IMPORT=slow_writer.__name__,
        MQLITE_TEST_OPTIONS='{"MAIL_BACKEND": "django.core.mail.backends.dummy.EmailBackend"}',
    )
    wait_until(lambda: (directory / "Ada").exists() and (directory / "Alan").exists(), "the tasks")

    slow_writer.call_slow_service.enqueue(str(directory))

    wait_until(lambda: not Message.objects.filter(queue="jobs", state__in=UNFINISHED), "their end")
    assert sorted((directory / "charges").read_text().split()) == ["Ada", "Alan"]
    assert database.dead_letters() == []
    followers = Message.objects.exclude(queue="jobs").values_list("queue", flat=True)
    assert sorted(followers) == ["default", "mqlite-mail"]
    assert database.rows("SELECT queue FROM worker_app_effect") == [("slow",)]
    assert sorted(re.findall(r"#(\d) of jobs has waited", worker.output)) == ["1", "2"]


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


def test_handler_outlasts_the_timeout_and_logs_each_long_wait_once(shop, monkeypatch, caplog):
    checks, log_if_long = [], write_lock._log_if_long
    monkeypatch.setattr(write_lock, "_log_if_long", lambda at: checks.append(log_if_long(at)))
    is_free, is_locked = Event(), Event()

    def write_three_times():
        with handler_thread("shop"):
            own = connections["shop"]
            for number in range(3):
                assert is_locked.wait(PATIENCE)
                is_locked.clear()
                insert = partial(execute, own, "INSERT INTO t VALUES (%s)", [number])
                past_wrappers(own, insert)  # as Celery's delay() does
                is_free.set()

    waiter = Running(write_three_times)
    for long_wait in (3_600, 0, 0):
        monkeypatch.setattr(write_lock, "LONG_WAIT", long_wait)
        with transaction.atomic("shop"):
            checks.clear()
            is_locked.set()
            wait_until(lambda: len(checks) >= 3, "the handler to keep waiting")
        assert is_free.wait(PATIENCE)
        is_free.clear()

    assert waiter.end() is None
    assert execute(shop, "SELECT * FROM t") == [(0,), (1,), (2,)]
    wait_until(lambda: len(caplog.records) >= 2, "the warnings")
    assert [record.levelname for record in caplog.records] == ["WARNING"] * 2
    assert "for SQLite's write lock" in caplog.text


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

    with postponing_log_records():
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
