"""Outside a transaction and a request, a send outlasts the database's timeout."""

import asyncio
import logging
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial

import pytest
from asgiref.sync import ThreadSensitiveContext, async_to_sync, sync_to_async
from celery import chord, group
from django.contrib.auth.models import Group
from django.db import OperationalError, connection, connections, transaction
from django.db.backends.signals import connection_created
from django.http import HttpResponse
from django.urls import path

from django_mqlite.celery import runs
from django_mqlite.celery.sending.groups import open_chords_when_unlocked
from django_mqlite.logs import CurrentMessage, current_message
from django_mqlite.models import Message
from django_mqlite.testing import drain
from django_mqlite.transactions import lock_waits, service_connection
from django_mqlite.transactions.own_connections import second_connection
from django_mqlite.transactions.requests import is_in_request
from tests.celery.test_foreign_backends import InDatabase, use
from tests.support.transactions import another_connection, lock_tables

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.not_on_libsql("the server ends long transactions"),
    pytest.mark.rule("28.1"),
]

one_writer = pytest.mark.sqlite_only("any transaction blocks a send")


@pytest.fixture(autouse=True)
def short_timeouts(app, monkeypatch):
    def shorten(connection, **_):
        if connection.vendor == "postgresql":
            connection.connection.execute("SET lock_timeout = 10")

    if connection.vendor == "sqlite":
        monkeypatch.setitem(connection.settings_dict["OPTIONS"], "timeout", 0.01)
    monkeypatch.setattr(runs, "limited_waits", partial(runs.limited_waits, lock_timeout=0.01))
    connection_created.connect(shorten)
    connection.close()
    yield
    connection_created.disconnect(shorten)
    connection.close()


@pytest.fixture(autouse=True)
def steps(monkeypatch):
    """The functions to call at the next warnings. A further warning fails the test."""
    steps = []

    def warning(*args):
        logging.getLogger("django_mqlite").warning(*args)
        assert steps, "the send has waited"
        steps.pop(0)()

    monkeypatch.setattr(lock_waits.logger, "warning", warning)
    monkeypatch.setattr(lock_waits, "WARNING_INTERVAL", 0)
    yield steps
    assert not steps


@pytest.fixture
def other():
    with another_connection() as other:
        yield other


def lock(other):
    lock_tables(other)
    if connection.vendor == "postgresql":
        other.execute("LOCK TABLE mqlite_celery IN EXCLUSIVE MODE")


async def send(add):
    add.delay(1, 2)


SENDS = {
    "delay": (lambda add: add.delay(1, 2), 1),
    "new queue": (lambda add: add.apply_async((1, 2), queue="new"), 1),
    "group": (lambda add: group([add.s(1, 2), add.s(3, 4)])(), 2),
    "chord": (lambda add: chord([add.s(1, 2), add.s(3, 4)])(add.s([])), 3),
    "asyncio.run": (lambda add: asyncio.run(send(add)), 1),
    "async_to_sync": (async_to_sync(send), 1),
}


@pytest.mark.parametrize("name", SENDS)
def test_send_waits_for_the_lock_and_stores_once(add, other, steps, name, caplog):
    call, count = SENDS[name]
    lock(other)
    steps.append(other.rollback)

    call(add)

    assert "is waiting for a lock in database 'default'" in caplog.text
    assert [message.subject for message in drain()].count("add") == count


@one_writer
def test_chord_of_a_backend_with_models_waits_for_the_lock(app, add, other, steps):
    class Backend(InDatabase):
        pass

    open_chords_when_unlocked(Backend)
    del use(app, Backend).apply_chord  # Celery's base class hides the method
    lock(other)
    steps.append(other.rollback)

    result = chord([add.s(1, 2), add.s(3, 4)])(add.s([]))
    drain()

    assert result.result == [3, 7]


def test_revocation_waits_for_the_lock(add, other, steps):
    result = add.delay(1, 2)
    lock(other)
    steps.append(other.rollback)

    result.revoke()

    assert result.state == "REVOKED"


def test_send_after_a_commit_waits_for_the_lock(add, other, steps):
    steps.append(other.rollback)

    with transaction.atomic():
        transaction.on_commit(lambda: lock(other))
        transaction.on_commit(lambda: add.delay(1, 2))

    assert Message.objects.count() == 1


def test_send_after_a_rollback_waits_for_the_lock(add, other, steps):
    def roll_back_and_lose_the_lock():
        del connection.rollback
        connection.rollback()
        lock(other)

    steps.append(other.rollback)
    with suppress(KeyError), transaction.atomic():
        add.apply_async((1, 2), send_on_rollback=True)
        connection.rollback = roll_back_and_lose_the_lock
        raise KeyError

    assert Message.objects.count() == 1


@pytest.mark.postgresql_only("a setting of the server")
def test_send_outlasts_statement_timeout(add, other, steps):
    connection.cursor().execute("SET lock_timeout = 0; SET statement_timeout = 300")
    lock(other)
    steps.append(other.rollback)

    add.delay(1, 2)

    assert Message.objects.count() == 1


def test_wait_ends_at_its_limit_with_an_error_in_the_log(add, other, steps, monkeypatch, caplog):
    lock(other)
    steps.append(lambda: monkeypatch.setattr(lock_waits, "MAX_WAIT", 0))

    with pytest.raises(OperationalError):
        add.delay(1, 2)

    assert "was not sent: OperationalError" in caplog.text


urlpatterns = []


@pytest.fixture
def serve(settings):
    """Serve a function that takes no arguments at /."""
    settings.ROOT_URLCONF, settings.MIDDLEWARE = __name__, []
    yield lambda call: urlpatterns.append(path("", lambda _: call() or HttpResponse()))
    urlpatterns.clear()


@pytest.mark.parametrize("name", SENDS)
def test_request_keeps_its_timeout_and_logs_the_failure(add, other, client, serve, name, caplog):
    serve(lambda: SENDS[name][0](add))
    lock(other)

    with pytest.raises(OperationalError):
        client.get("/")

    assert "was not sent: OperationalError" in caplog.text
    other.rollback()
    assert not Message.objects.exists()


def test_send_after_a_request_waits_again(add, other, client, serve, steps):
    serve(lambda: None)
    assert client.get("/").status_code == 200
    lock(other)
    steps.append(other.rollback)

    add.delay(1, 2)

    assert Message.objects.count() == 1


@contextmanager
def without_autocommit():
    transaction.set_autocommit(False)
    try:
        yield
    finally:
        transaction.rollback()
        transaction.set_autocommit(True)


@pytest.mark.parametrize(
    "block", [without_autocommit, lambda: service_connection("default", lock_timeout=0.01)]
)
def test_transaction_and_loop_of_a_worker_keep_their_timeout(add, other, block):
    lock(other)

    with block(), pytest.raises(OperationalError):
        add.delay(1, 2)


@one_writer
def test_send_does_not_wait_for_its_own_thread(add):
    with transaction.atomic(), second_connection("default"), pytest.raises(OperationalError):
        add.delay(1, 2)


@pytest.fixture
def thread():
    with ThreadPoolExecutor(1) as pool:
        yield pool
        pool.submit(connections.close_all).result()


@one_writer
@pytest.mark.parametrize("name", ["delay", "asyncio.run"])
def test_wait_for_another_thread_has_the_shorter_limit(add, thread, steps, monkeypatch, name):
    steps.append(lambda: monkeypatch.setattr(lock_waits, "MAX_WAIT_FOR_SUSPECT", 0))

    with transaction.atomic(), pytest.raises(OperationalError):
        thread.submit(SENDS[name][0], add).result()


@one_writer
def test_send_does_not_wait_for_a_transaction_that_awaits_its_loop(add, thread):
    async def view():
        is_locked, is_sent = asyncio.Event(), asyncio.Event()

        async def wait():
            is_locked.set()
            await is_sent.wait()

        @sync_to_async(thread_sensitive=False, executor=thread)
        @transaction.atomic
        def hold():
            async_to_sync(wait)()

        holder = asyncio.create_task(hold())
        await is_locked.wait()
        try:
            add.delay(1, 2)
        finally:
            is_sent.set()
            await holder

    with pytest.raises(OperationalError):
        asyncio.run(view())


@one_writer
def test_send_does_not_wait_for_a_transaction_that_a_coroutine_must_end(add, thread):
    thread.submit(transaction.atomic().__enter__).result()

    with pytest.raises(OperationalError):
        asyncio.run(send(add))


def test_half_read_cursor_does_not_prevent_a_send(add, other):
    Group.objects.bulk_create(Group(name=name) for name in "abc")

    with connection.cursor() as cursor:
        cursor.execute("SELECT name FROM auth_group").fetchone()
        other.execute("UPDATE auth_group SET name = name || '.'")
        add.delay(1, 2)
        assert len(cursor.fetchall()) == 2

    assert Message.objects.count() == 1


def test_half_read_cursor_does_not_prevent_a_send_in_a_request(add, other, client, serve):
    serve(lambda: test_half_read_cursor_does_not_prevent_a_send(add, other))

    assert client.get("/").status_code == 200


def test_log_handler_that_sends_a_task_does_not_recurse(add, other, steps, monkeypatch):
    levels = []

    class Sending(logging.Handler):
        def emit(self, record):
            levels.append(record.levelname)
            with suppress(OperationalError):
                add.delay(0, 0)

    monkeypatch.setattr(logging.getLogger("django_mqlite"), "handlers", [Sending()])
    lock(other)
    steps.append(lambda: monkeypatch.setattr(lock_waits, "MAX_WAIT", 0))

    with pytest.raises(OperationalError):
        add.delay(1, 2)

    assert levels == ["WARNING", "ERROR"]


def test_async_task_is_not_mistaken_for_a_request():
    async def is_request(message):
        current_message.set(message)
        async with ThreadSensitiveContext():
            return is_in_request()

    assert [asyncio.run(is_request(m)) for m in (None, CurrentMessage())] == [True, False]
