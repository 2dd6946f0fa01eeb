"""The connections of handlers beside other writers, and after the handler is stuck."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from itertools import chain
from threading import Event, get_ident

import pytest
from django.db import Error, connection, connections, transaction

from django_mqlite import enqueue
from django_mqlite.models import Message, Queue
from django_mqlite.queue.delivery.state import Delivery
from django_mqlite.sqlite3.writer_queue import CHECK_INTERVAL
from django_mqlite.worker.surroundings.handler_connections import (
    abort_transactions,
    handler_thread,
    has_open_transaction,
)
from django_mqlite.worker.surroundings.sqlite_calls import calls_row_by_row
from django_mqlite.worker.surroundings.sqlite_cursors import tracked_cursors
from tests.settings import ENGINE, OWN_ENGINE
from tests.support.operations import state_of
from tests.support.steps import run_handler
from tests.support.transactions import another_connection
from tests.support.waiting import PATIENCE

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.rule("10.9")]


def in_thread(threads, function):
    def run():
        try:
            return function()
        finally:
            connections.close_all()

    return threads.submit(run)


@contextmanager
def connection_of_this_process():
    """Yield a writer that others wait for in the process's queue, and not in SQLite."""
    with closing(connections.create_connection("default")) as other:
        yield other.cursor()


def test_stuck_transaction_frees_its_locks_and_never_commits(queue):
    is_stuck, goes_on, thread, hooks = Event(), Event(), [], []

    def stuck():
        with handler_thread("default"), suppress(Error), transaction.atomic():
            enqueue("jobs", "stuck", group_id="a")
            transaction.on_commit(lambda: hooks.append("committed"))
            thread.append(get_ident())
            is_stuck.set()
            goes_on.wait(PATIENCE)

    with ThreadPoolExecutor() as threads:
        ended = in_thread(threads, stuck)
        is_stuck.wait(PATIENCE)

        abort_transactions(*thread)
        enqueue("jobs", "healthy", group_id="a")
        goes_on.set()
        ended.result()

    assert ([message.data for message in Message.objects.all()], hooks) == (["healthy"], [])


@pytest.mark.sqlite_only("runs queries in the process")
@pytest.mark.parametrize("is_direct", [False, True] if ENGINE == OWN_ENGINE else [False])
def test_transaction_is_aborted_without_waiting_for_its_running_query(queue, is_direct):
    """In current versions of SQLite, that wait would hold the GIL and never end."""
    in_query, was_aborted, goes_on, thread, waits = Event(), Event(), Event(), [], []

    def slow_function():
        in_query.set()
        waits.append(was_aborted.wait(PATIENCE))

    def stuck():
        with handler_thread("default"), suppress(Error), transaction.atomic():
            enqueue("jobs", "stuck")
            thread.append(get_ident())
            connection.connection.create_function("slow", 0, slow_function)
            execute = connection.execute_directly if is_direct else connection.cursor().execute
            with suppress(Error):
                execute("SELECT slow()", {})
            goes_on.wait(PATIENCE)

    with tracked_cursors(), ThreadPoolExecutor() as threads:
        ended = in_thread(threads, stuck)
        in_query.wait(PATIENCE)

        was_open = has_open_transaction()
        abort_transactions(*thread)
        was_aborted.set()
        enqueue("jobs", "healthy")
        goes_on.set()
        ended.result()

    assert (was_open, waits) == (True, [True])
    assert [message.data for message in Message.objects.all()] == ["healthy"]


def loop_over_a_query_set(get_stuck):
    for _ in Message.objects.iterator(chunk_size=1):
        get_stuck()


def loop_over_a_cursor(get_stuck):
    with connection.cursor() as cursor:
        cursor.execute("SELECT id FROM mqlite_messages")
        for _ in cursor:
            get_stuck()


def generate_parameters(get_stuck):
    with closing(Message.objects.iterator(chunk_size=1)) as messages, connection.cursor() as cursor:
        rows = chain([["first"]], ([get_stuck()] for _ in messages))
        cursor.executemany("DELETE FROM mqlite_dedup WHERE key = %s", rows)


@pytest.mark.sqlite_only("has one writer")
@pytest.mark.parametrize("loop", [loop_over_a_query_set, loop_over_a_cursor, generate_parameters])
def test_transaction_that_is_stuck_between_two_rows_frees_the_write_lock(queue, loop):
    is_stuck, goes_on, thread = Event(), Event(), []

    def get_stuck():
        thread.append(get_ident())
        is_stuck.set()
        goes_on.wait(PATIENCE)

    def stuck():
        with handler_thread("default"), pytest.raises(Error), transaction.atomic():
            Message.objects.enqueue_many("jobs", range(5))
            loop(get_stuck)

    with tracked_cursors(), calls_row_by_row(), ThreadPoolExecutor() as threads:
        ended = in_thread(threads, stuck)
        is_stuck.wait(PATIENCE)

        abort_transactions(*thread)
        try:
            enqueue("jobs", "healthy")
        finally:
            goes_on.set()
        ended.result()

    assert ([message.data for message in Message.objects.all()], len(thread)) == (["healthy"], 1)


@pytest.mark.sqlite_only("has one writer")
def test_handler_reads_and_writes_every_row_of_a_loop(queue):
    def copy_rows():
        with handler_thread("default"), connection.cursor() as read, connection.cursor() as write:
            write.execute("CREATE TEMPORARY TABLE numbers (number)")
            read.execute("VALUES (1), (NULL), (3)")
            write.executemany("INSERT INTO numbers VALUES (%s)", iter(read))
            write.execute("SELECT number FROM numbers")
            return list(write), has_open_transaction()

    with calls_row_by_row(), ThreadPoolExecutor() as threads:
        assert in_thread(threads, copy_rows).result() == ([(1,), (None,), (3,)], False)


@pytest.mark.sqlite_only("has one writer")
@pytest.mark.skipif(ENGINE != OWN_ENGINE, reason="NOT TESTED: Django's engine waits inside SQLite")
@pytest.mark.parametrize("holder", [another_connection, connection_of_this_process])
def test_wait_for_the_write_lock_is_neither_refused_nor_timed(queue, clock, monkeypatch, holder):
    monkeypatch.setitem(connection.settings_dict["OPTIONS"], "timeout", 0)
    message, exclude_wait = enqueue("jobs", None), Delivery.exclude_wait
    started, waits = time.monotonic(), []

    def write(message):
        with holder() as other:

            def wait_long(delivery, seconds):
                waits.append(seconds)
                exclude_wait(delivery, 20)
                clock.advance(20)
                other.execute("ROLLBACK")

            monkeypatch.setattr(Delivery, "exclude_wait", wait_long)
            other.execute("BEGIN IMMEDIATE")
            Queue.objects.create_queue("written")

    run_handler(write, timeout_ms=1_000)

    assert state_of(message) == "gone"
    assert CHECK_INTERVAL / 2 < sum(waits) < time.monotonic() - started


@pytest.mark.sqlite_only("has one writer")
def test_progress_from_a_thread_does_not_wait_for_its_own_handler(queue, monkeypatch):
    monkeypatch.setitem(connection.settings_dict["OPTIONS"], "timeout", 0.01)
    message = enqueue("jobs", None)

    with ThreadPoolExecutor() as threads:
        run_handler(
            lambda message: in_thread(threads, lambda: message.set_progress(0.5)).result(PATIENCE),
            atomic=True,
        )

    assert state_of(message) == "gone"


@pytest.mark.postgresql_only("needs a server")
def test_progress_leaves_no_broken_connection_to_the_handler(queue):
    message = enqueue("jobs", None)

    def write_after_a_drop(message):
        message.set_progress(0.5)
        with another_connection() as other:
            pid = connection.connection.info.backend_pid
            other.execute("SELECT pg_terminate_backend(%s, 30000)", [pid])
        Queue.objects.count()

    run_handler(write_after_a_drop)

    assert state_of(message) == "gone"


@pytest.mark.postgresql_only("needs a server")
def test_atomic_handler_gives_up_on_a_silent_server(queue, clock, monkeypatch):
    monkeypatch.setattr("django_mqlite.transactions.postgresql.ATOMIC_END_TIMEOUT", 0.01)
    monkeypatch.setattr(
        "django_mqlite.worker.running.atomic.settle_in_transaction",
        lambda *args, now: connection.cursor().execute("SELECT pg_sleep(1)"),
    )
    enqueue("jobs", None)

    run_handler(lambda message: None, atomic=True)

    assert "was silent" in Message.objects.get().errors[0]["message"]


@pytest.mark.postgresql_only("needs a server")
def test_handler_that_survives_a_dropped_connection_succeeds(queue):
    message = enqueue("jobs", None)

    def ignore_the_drop(message):
        with suppress(Error), connection.cursor() as cursor:
            cursor.execute("SELECT pg_terminate_backend(pg_backend_pid())")

    run_handler(ignore_the_drop)

    assert state_of(message) == "gone"
