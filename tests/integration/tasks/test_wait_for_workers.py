"""Waiting outside of tests: for deliveries on other connections, woken by the notifier."""

import asyncio
import selectors
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.db import OperationalError, connection, connections
from django.test import override_settings

from django_mqlite.models import Message
from django_mqlite.queue import waiting
from django_mqlite.queue.waiting import wait_for_task
from django_mqlite.task_backend import Draft
from django_mqlite.task_backend import waiting as results
from django_mqlite.testing import drain
from django_mqlite.transactions import notifier
from django_mqlite.transactions.notifier import postgresql, sqlite
from django_mqlite.transactions.notifier.wakeup import Wakeup
from django_mqlite.utils.engines import engine_of
from tests.support.systems import has_notifier
from tests.support.waiting import HOUR, PATIENCE, wait_until
from tests.support.watchers import end_watchers, watcher_threads
from tests.support.worker_app.tasks import double
from tests.support.workers import WorkerRouter

from . import calls


@pytest.fixture(autouse=True)
def watchers(monkeypatch):
    """Start without announcements, and end the thread that reads with its last waiter."""
    monkeypatch.setattr(waiting, "LINGER", 0)
    monkeypatch.setattr(postgresql, "_awaited_until", {})
    monkeypatch.setattr(sqlite, "_missing_until", {})
    yield
    end_watchers()


@pytest.fixture
def production(transactional_db, make_queue, monkeypatch):
    make_queue("default")
    monkeypatch.setattr(results, "is_test_run", lambda: False)
    if not engine_of(connection).is_remote:
        sqlite.notifier_path(connection, sqlite.RESULTS).unlink(missing_ok=True)


@pytest.fixture
def without_polling(monkeypatch):
    """Let only the notifier end a wait."""
    monkeypatch.setattr(
        waiting.Waiter, "next_read_in", lambda self, now: 0 if self.future.done() else HOUR
    )


def wait_until_read(count):
    def read():
        waiters = [w for watcher in [*waiting._watchers.values()] for w in watcher._waiters]
        return sum(waiter.message is not None for waiter in waiters) == count

    wait_until(read, "the tasks to be read")


@pytest.fixture
def worker_hears():
    """Return a function that listens to the notifier once, as a worker's loop does."""
    with closing(Wakeup("default")) as wakeup:
        yield lambda: wakeup.wait(PATIENCE, for_messages=False)


def was_notified(listener, seconds=0.05):
    with selectors.DefaultSelector() as selector:
        selector.register(listener, selectors.EVENT_READ)
        return bool(selector.select(seconds))


@pytest.mark.usefixtures("production")
def test_waiting_process_never_runs_the_task():
    result = calls.note.enqueue()

    with pytest.raises(TimeoutError, match="it is READY"):
        result.wait(timeout=0.03)
    with pytest.raises(TimeoutError, match="it is READY"):
        async_to_sync(result.await_finished)(timeout=0)

    assert calls.seen == []
    drain("default")
    assert result.wait(timeout=0).status == "SUCCESSFUL"


@pytest.mark.usefixtures("production")
def test_result_ignores_a_task_with_its_id_in_another_queue(make_queue, set_tasks):
    set_tasks(QUEUES=[])
    names = [make_queue(name, dedup_window=60).name for name in "abc"]
    a, b, c = (calls.echo.using(queue_name=n, message_id="order-7").enqueue(n) for n in names)

    assert b.discard()
    drain(*names)

    assert (a.wait(0).return_value, c.wait(0).return_value) == ("a", "c")
    assert async_to_sync(b.await_finished)(0).status == "FAILED"


@pytest.mark.usefixtures("production")
def test_silent_database_is_named_in_the_timeout(monkeypatch):
    monkeypatch.setattr(waiting, "GRACE", 0)
    monkeypatch.setattr(waiting.Watcher, "_answer", lambda self, waiters, now: None)
    result = calls.bare.enqueue()

    for wait in result.wait, async_to_sync(result.await_finished):
        with pytest.raises(TimeoutError, match="database did not answer"):
            wait(0)


ENDINGS = {
    "completion": (calls.bare.enqueue, lambda result: drain("default"), "completed"),
    "atomic task": (lambda: calls.step.enqueue("a"), lambda result: drain("default"), "completed"),
    "failure": (calls.reject.enqueue, lambda result: drain("default"), "dead_lettered"),
    "discard": (calls.bare.enqueue, lambda result: result.discard(), "dead_lettered"),
}


@pytest.mark.usefixtures("production", "without_polling")
@pytest.mark.parametrize(("enqueue", "end", "state"), ENDINGS.values(), ids=ENDINGS)
@has_notifier
@pytest.mark.not_on_libsql("there is no notifier")
def test_notifier_wakes_the_waiter(request, enqueue, end, state):
    result = enqueue()
    hear = request.getfixturevalue("worker_hears")
    with ThreadPoolExecutor() as pool:
        answer = pool.submit(wait_for_task, "default", result.id, PATIENCE)
        wait_until_read(1)
        hear()

        end(result)

        assert answer.result().state == state


@pytest.mark.usefixtures("production")
def test_polling_notices_an_end_without_a_notification():
    result = calls.bare.using(run_after=HOUR).enqueue()
    with ThreadPoolExecutor() as pool:
        answer = pool.submit(wait_for_task, "default", result.id, PATIENCE)
        wait_until_read(1)

        assert Message.objects.cancel(Message.objects.get().pk)

        assert answer.result(PATIENCE / 2) is None


@pytest.mark.usefixtures("production")
@pytest.mark.parametrize("is_awaited", [False, True])
@has_notifier
@pytest.mark.not_on_libsql("there is no notifier")
def test_completion_notifies_only_waiters_and_wakes_no_worker(is_awaited, monkeypatch, request):
    calls.bare.enqueue_many([Draft()] * 3)
    vendor = {"sqlite": sqlite, "postgresql": postgresql}[connection.vendor]
    notify, notifications = vendor.notify_results, []
    monkeypatch.setattr(vendor, "notify_results", lambda db: notifications.append(notify(db)))
    monkeypatch.setattr(sqlite, "MISSING_FOR", HOUR)
    if is_awaited:
        hear = request.getfixturevalue("worker_hears")
        wait_for_task("default", "unknown", 0)
        hear()
    with closing(notifier.open_notifier("default")) as workers:
        drain("default")

        assert not was_notified(workers)
    looks_for_the_file = connection.vendor == "sqlite"
    assert len(notifications) == (3 if is_awaited else looks_for_the_file)


@pytest.mark.usefixtures("production")
def test_many_waiters_share_one_thread_and_connection():
    enqueued = calls.echo.enqueue_many([Draft(number) for number in range(40)])

    def wait_without_connection(result):
        return result.wait(PATIENCE), connections["default"].connection

    async def wait_for_all():
        threads = threading.active_count()
        waits = [asyncio.ensure_future(r.await_finished(PATIENCE)) for r in enqueued[5:]]
        await asyncio.sleep(0)
        await asyncio.to_thread(wait_until_read, 40)
        assert len(watcher_threads()) == 1
        assert threading.active_count() <= threads + 2
        waits.pop().cancel()
        await sync_to_async(drain)("default")
        await asyncio.gather(*waits)

    with ThreadPoolExecutor(5) as pool:
        answers = pool.map(wait_without_connection, enqueued[:5])
        async_to_sync(wait_for_all)()

        assert [opened for _, opened in answers] == [None] * 5
    assert [result.return_value for result in enqueued[:-1]] == list(range(39))


@pytest.mark.usefixtures("production")
@pytest.mark.parametrize(
    ("error", "timeout"), [(OperationalError("gone"), 0.03), (RuntimeError("bug"), None)]
)
def test_error_of_the_reading_thread_reaches_the_waiter(monkeypatch, error, timeout):
    def fail(self, waiters, now):
        raise error

    monkeypatch.setattr(waiting.Watcher, "_answer", fail)

    with pytest.raises(type(error), match=str(error)):
        calls.bare.enqueue().wait(timeout)


@pytest.mark.new_interpreter
def test_wait_leaves_the_task_to_a_worker_of_the_test(database, request):
    with override_settings(DATABASE_ROUTERS=[WorkerRouter()]):
        worker = database.start()

        first = double.enqueue(1).wait(timeout=PATIENCE)  # before the worker has registered
        wait_until(lambda: not watcher_threads(), "the watcher to end")
        request.getfixturevalue("without_polling")
        second = double.enqueue(2, wait=database.file("go-on"))
        with ThreadPoolExecutor() as pool:
            answer = pool.submit(wait_for_task, "worker", second.id, PATIENCE)
            wait_until_read(1)
            database.beside.joinpath("go-on").touch()

            assert answer.result().result == 4
    assert f":{worker.pid}:" in first.worker_ids[0]
