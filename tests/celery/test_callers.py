"""Sending and reading from event loops, forks, broken connections and tests without a database."""

import asyncio
import os
from contextlib import suppress

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from celery import Celery
from django.db import connection, transaction
from django.test import SimpleTestCase

from django_mqlite.exceptions import TransactionRefused
from django_mqlite.models import Message
from django_mqlite.testing import drain
from django_mqlite.transactions.own_connections import second_connection
from tests.support.transactions import another_connection

commits = pytest.mark.django_db(transaction=True)

in_any_loop = pytest.mark.parametrize(
    "run",
    [lambda function: asyncio.run(function()), lambda function: async_to_sync(function)()],
    ids=["asyncio.run", "async_to_sync"],
)


@commits
@in_any_loop
def test_call_in_a_coroutine_joins_the_transaction_around_it(add, run):
    async def view():
        return add.delay(1, 2)

    with suppress(KeyError), transaction.atomic():
        run(view)
        raise KeyError
    with transaction.atomic():
        result = run(view)

    async def poll():
        return result.state, result.get()

    assert len(drain()) == 1
    assert run(poll) == ("SUCCESS", 3)


@in_any_loop
def test_task_updates_its_state_in_a_coroutine(task, run):
    @task(bind=True)
    def crawl(self):
        task_id = self.request.id

        async def report():
            self.update_state(task_id, "PROGRESS")
            return self.AsyncResult(task_id).state

        return run(report)

    result = crawl.delay()
    drain()

    assert result.get() == "PROGRESS"


def send_while_the_outer_thread_awaits_the_loop(add):
    async def view():
        is_waiting, is_sent = asyncio.Event(), asyncio.Event()

        async def wait():
            is_waiting.set()
            await is_sent.wait()

        waiting = asyncio.create_task(sync_to_async(lambda: async_to_sync(wait)())())  # noqa: PLW0108
        await is_waiting.wait()
        try:
            add.delay(1, 2)
        finally:
            is_sent.set()
            await waiting

    async_to_sync(view)()


@commits
def test_busy_outer_thread_is_bypassed_unless_it_has_a_transaction(add, monkeypatch):
    monkeypatch.setattr("django_mqlite.celery.callers.DEADLOCKED_AFTER", 0.01)
    with second_connection("default"):  # which must not make the first one unknown
        Message.objects.exists()

    send_while_the_outer_thread_awaits_the_loop(add)
    with transaction.atomic(), pytest.raises(TransactionRefused, match="sync_to_async"):
        send_while_the_outer_thread_awaits_the_loop(add)

    assert Message.objects.count() == 1


@commits
@pytest.mark.postgresql_only("needs a server")
def test_sender_replaces_a_connection_that_the_server_has_closed(add):
    def disconnect():
        with another_connection() as other:
            pid = connection.connection.info.backend_pid
            other.execute("SELECT pg_terminate_backend(%s, 30000)", [pid])

    disconnect()
    result = add.delay(1, 2)
    disconnect()

    assert (result.state, Message.objects.count()) == ("PENDING", 1)


@commits
@pytest.mark.postgresql_only("needs a server")
@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_fork_does_not_send_on_the_connection_of_its_parent(add, subprocesses):
    with transaction.atomic():
        add.delay(1, 2)
        if (pid := os.fork()) == 0:
            try:
                add.delay(3, 4)
            finally:
                os._exit(0)
        os.waitpid(pid, 0)
        transaction.set_rollback(True)

    assert Message.objects.get().data["args"] == [3, 4]


def state_of_an_eager_task():
    with Celery(broker="mqlite://", backend="mqlite://", fixups=[], set_as_current=False) as app:
        app.conf.update(task_always_eager=True, task_store_eager_result=True)

        @app.task(bind=True, shared=False)
        def crawl(self):
            self.update_state(state="PROGRESS", meta={"done": 1})
            result = self.AsyncResult(self.request.id)
            return result.state, result.info

        return crawl.delay().get()


def test_eager_task_needs_no_database_for_its_state():
    assert state_of_an_eager_task() == ("PROGRESS", {"done": 1})


class EagerTests(SimpleTestCase):
    def test_eager_task_needs_no_database_for_its_state(self):
        assert state_of_an_eager_task() == ("PROGRESS", {"done": 1})
