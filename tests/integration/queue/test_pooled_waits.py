"""A caller that waits returns its connection to Django's pool, unless it needs the session."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from threading import Event

import pytest
from asgiref.sync import ThreadSensitiveContext, sync_to_async
from celery import Celery
from django.db import connection, connections, transaction
from django.test import RequestFactory

from django_mqlite import enqueue
from django_mqlite.http import views
from django_mqlite.http.authentication import Keyring
from django_mqlite.http.broker import Broker
from django_mqlite.http.long_polls import Polls
from django_mqlite.models import Queue
from django_mqlite.transactions.pools import release_pooled_connections
from tests.integration.tasks.test_wait_for_workers import production, watchers  # noqa: F401
from tests.support.engines import execute
from tests.support.waiting import PATIENCE
from tests.support.worker_app.tasks import double

pytestmark = pytest.mark.postgresql_only("only PostgreSQL has a pool")

RECEIVE = "mqlite.v1.QueueService/Receive"
GET_RESULT = "django_mqlite.v1.QueueService/GetTaskResult"


@pytest.fixture(autouse=True)
def pool(production):  # noqa: F811
    """Django's pool with one connection."""
    connection.close()
    connection.settings_dict["OPTIONS"]["pool"] = {"min_size": 1, "timeout": PATIENCE / 4}
    yield
    connection.close()
    connection.close_pool()
    del connection.settings_dict["OPTIONS"]["pool"]


def beside(wait, end_wait, *, is_async=False):
    """Return the result of `wait`, whose request has taken the connection that `end_wait` needs."""
    connected = Event()

    def connect():
        connection.ensure_connection()
        connected.set()

    def view():
        with closing(connection):
            connect()
            return wait()

    async def async_view():
        async with ThreadSensitiveContext():
            try:
                await sync_to_async(connect)()
                return await wait()
            finally:
                await sync_to_async(connections.close_all)()

    connection.close()
    with ThreadPoolExecutor(1) as threads, closing(connection):
        response = threads.submit(asyncio.run, async_view()) if is_async else threads.submit(view)
        assert connected.wait(PATIENCE)
        end_wait()
    return response.result()


@pytest.mark.parametrize("method", ["wait", "await_finished"])
def test_wait_for_a_task_frees_the_connection(method):
    result = double.enqueue(1)
    wait, discard = getattr(result, method), double.get_result(result.id).discard

    assert beside(lambda: wait(PATIENCE), discard, is_async=method != "wait").status == "FAILED"


def test_celery_get_frees_the_connection():
    with Celery(backend="mqlite://", fixups=[], set_as_current=False) as app:
        result = app.AsyncResult("id")

        assert beside(lambda: result.get(PATIENCE), lambda: app.backend.mark_as_done("id", 7)) == 7


@pytest.fixture
def long_poll(monkeypatch):
    """Return a function that sends a request that waits to the broker's Django view."""

    def post(path, **fields):
        body = {**fields, "wait_time_ms": 20_000}
        request = RequestFactory().post("/", body, content_type="application/json")
        return json.loads(views.serve(request, path).content)

    keyring = Keyring(using="default", is_open=True)
    monkeypatch.setattr(views, "_broker", lambda: Broker(using="default", keyring=keyring, cors=""))
    monkeypatch.setattr(views, "MAX_WAIT", PATIENCE)
    with closing(Polls("default")) as polls:
        monkeypatch.setattr(views, "_polls", lambda: polls)
        yield post


def test_long_poll_for_messages_frees_the_connection(long_poll, make_queue):
    make_queue("jobs")

    reply = beside(lambda: long_poll(RECEIVE, queue="jobs"), lambda: enqueue("jobs", 1))

    assert len(reply["messages"]) == 1


def test_long_poll_for_a_result_frees_the_connection(long_poll):
    result = double.enqueue(1)

    reply = beside(lambda: long_poll(GET_RESULT, id=result.id), result.discard)

    assert reply.get("status") == "FAILED", reply


def is_kept():
    release_pooled_connections()
    return connection.connection is not None


@pytest.mark.parametrize(
    ("begin", "end"),
    [
        ("SELECT pg_advisory_lock(1)", "SELECT pg_advisory_unlock(1)"),
        ("CREATE TEMPORARY TABLE scratch ()", "DROP TABLE scratch"),
        ("BEGIN", "COMMIT"),
    ],
)
def test_connection_with_session_state_is_kept(begin, end):
    execute(connection, begin)
    assert is_kept()

    execute(connection, end)
    assert not is_kept()


def test_connection_with_an_open_cursor_or_atomic_block_is_kept():
    assert {is_kept() for _ in Queue.objects.iterator(chunk_size=1)} == {True}
    with connection.cursor():
        assert is_kept()
    with transaction.atomic():
        assert is_kept()
    assert not is_kept()
