"""The hook around_delivery() of MQLITE['MIDDLEWARE'], in a worker and in drain()."""

import asyncio
import re
import threading
from contextlib import contextmanager, suppress
from contextvars import ContextVar

import pytest
from django.contrib.auth.models import Group
from django.db import connection, transaction
from django.tasks import signals

from django_mqlite import Reject, handlers
from django_mqlite.models import Message
from django_mqlite.testing import drain
from django_mqlite.worker.running.executor import Executor
from tests.support import steps
from tests.support.middleware import middleware
from tests.support.subsets import variations
from tests.support.waiting import PATIENCE

from . import calls

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.any_database]

tenant = ContextVar("tenant", default=None)

FLAVOURS = ("async task", "task", "plain", "atomic", "async", "async safe")
"""In the last, the middleware of a coroutine is `async_safe`."""

RUNNERS = {"worker": steps.work, "drain": lambda: drain("default", retries=False)}

each_delivery = variations(flavour=FLAVOURS, runner=RUNNERS)


@pytest.fixture
def use(settings, clock, make_queue, monkeypatch):
    """Configure a middleware for each function."""
    monkeypatch.setattr(handlers, "_handlers", {})
    make_queue("default", retain_completed=60)

    def use(*hooks, async_safe=False):
        paths = [middleware(around_delivery=hook, async_safe=async_safe) for hook in hooks]
        settings.MQLITE = {"MIDDLEWARE": paths}

    return use


@pytest.fixture
def deliver(use, monkeypatch, flavour, runner):
    """Deliver one message, whose handler calls `action`, once; return the stored message."""

    def deliver(action, *hooks, timeout=None):
        use(*hooks, async_safe=flavour == "async safe")
        monkeypatch.setattr(steps, "steps", action)
        steps.enqueue_flavour(flavour.removesuffix(" safe"), timeout=timeout)
        RUNNERS[runner]()
        return Message.objects.get()

    return deliver


def recording(events, name):
    @contextmanager
    def around(message):
        events.append(f"enter {name}")
        try:
            yield
        except BaseException as error:
            events.append(f"{name} saw {type(error).__name__}")
            raise
        events.append(f"exit {name}")

    return around


def raising(error, *, when):
    @contextmanager
    def around(message):
        if when == "exit":
            with suppress(Exception):
                yield
        raise error

    return around


def error_classes(message):
    return [error["class"].rpartition(".")[2] for error in message.errors or ()]


@each_delivery
def test_handler_runs_inside_the_middleware_and_its_context(deliver):
    events = []

    @contextmanager
    def select_tenant(message):
        token = tenant.set(message.queue)
        yield
        tenant.reset(token)

    message = deliver(
        lambda: events.append(tenant.get()),
        recording(events, "outer"),
        select_tenant,
        recording(events, "inner"),
    )

    assert events == ["enter outer", "enter inner", "default", "exit inner", "exit outer"]
    assert (message.state, tenant.get()) == ("completed", None)


@variations(flavour=FLAVOURS[:-1], runner=RUNNERS)
def test_middleware_has_the_connection_of_the_handler_and_no_transaction(deliver):
    drivers, in_transaction = [], []

    def query():
        Group.objects.exists()
        drivers.append(connection.connection)

    @contextmanager
    def around(message):
        query()
        in_transaction.append(connection.in_atomic_block)
        yield
        query()
        in_transaction.append(connection.in_atomic_block)

    deliver(query, around)

    assert (drivers, in_transaction) == ([drivers[0]] * 3, [False, False])


@each_delivery
def test_error_on_entry_fails_the_attempt_before_the_handler(deliver):
    events = []

    message = deliver(
        lambda: events.append("handler"),
        recording(events, "outer"),
        raising(KeyError("tenant"), when="entry"),
    )

    assert events == ["enter outer", "outer saw KeyError"]
    assert (message.state, error_classes(message)) == ("scheduled", ["KeyError"])


@variations(flavour=["async"], runner=["worker"])
@pytest.mark.parametrize("error", [StopIteration, SystemExit])
def test_error_that_asyncio_treats_specially_fails_only_the_attempt(deliver, error):
    def around(message):
        raise error

    message = deliver(list, around)

    assert (message.state, len(message.errors)) == ("scheduled", 1)


@each_delivery
def test_suppressed_error_still_fails_the_attempt(deliver):
    events = []

    message = deliver(lambda: 1 / 0, recording(events, "outer"), lambda _: suppress(Exception))

    assert events == ["enter outer", "outer saw ZeroDivisionError"]
    assert (message.state, error_classes(message)) == ("scheduled", ["ZeroDivisionError"])


@variations(flavour=["async", "plain"], runner=["worker"])
def test_middleware_can_replace_the_error(deliver):
    message = deliver(lambda: 1 / 0, raising(Reject("Hopeless"), when="exit"))

    assert (message.state, message.dead_letter_reason) == ("dead_lettered", "Hopeless")


@each_delivery
def test_error_after_the_handler_returned_is_only_logged(deliver, caplog):
    events = []

    message = deliver(
        lambda: Group.objects.create(name="done"),
        recording(events, "outer"),
        raising(SystemExit(1), when="exit"),
    )

    assert (message.state, message.errors, Group.objects.count()) == ("completed", None, 1)
    assert events == ["enter outer", "exit outer"]
    assert re.search("Custom failed after (task|message) #.* had returned", caplog.text)


@variations(flavour=["atomic", "async"], runner=RUNNERS)
@pytest.mark.parametrize(
    ("around", "text"),
    [
        (lambda message: transaction.atomic(), "use atomic=True on the task or handler"),
        (lambda message: None, "must return a context manager, not None"),
    ],
    ids=["transaction", "none"],
)
def test_invalid_context_manager_fails_the_attempt(deliver, around, text):
    message = deliver(lambda: Group.objects.create(name="done"), around)

    assert (error_classes(message), Group.objects.count()) == (["ImproperlyConfigured"], 0)
    assert text in message.errors[0]["message"]


@variations(flavour=["atomic", "task", "async"], runner=RUNNERS)
def test_time_in_the_middleware_counts_toward_the_timeout(deliver, clock, flavour):
    @contextmanager
    def slow(message):
        clock.advance(2)
        yield

    async def until_cancelled():
        """Wait, because a cancellation that comes during the middleware's exit has no effect."""
        await asyncio.sleep(PATIENCE)

    message = deliver(until_cancelled if flavour == "async" else lambda: 1 / 0, slow, timeout=1)

    assert error_classes(message) == ["TimeoutError"]


def test_task_started_is_sent_inside_and_the_result_survives_a_late_error(use, finish):
    events = []

    def started(**arguments):
        events.append("started")

    use(raising(KeyError(), when="exit"), recording(events, "inner"))
    signals.task_started.connect(started)

    result = finish(calls.meaning_of_life)

    signals.task_started.disconnect(started)
    assert (events, result.return_value) == (["enter inner", "started", "exit inner"], 42)


@pytest.mark.parametrize("task", [calls.note, calls.note_async], ids=["thread", "coroutine"])
def test_model_argument_is_loaded_inside_the_middleware(use, set_tasks, task):
    set_tasks(OPTIONS={"TYPED_ARGUMENTS": True})
    queries = []

    def observe(execute, sql, *arguments):
        queries.append(sql)
        return execute(sql, *arguments)

    use(lambda message: connection.execute_wrapper(observe))
    task.enqueue(Group.objects.create(name="staff"))

    steps.work()

    assert sum('FROM "auth_group"' in sql for sql in queries) == 1


def test_middleware_sees_the_error_of_a_refused_return_value(use, perform, caplog):
    events = []
    use(recording(events, "outer"))

    perform(object)

    assert events == ["enter outer", "outer saw ReturnValueRefused"]
    assert Message.objects.get().state == "dead_lettered"
    assert "failed after" not in caplog.text


@pytest.mark.parametrize(("async_safe", "thread"), [(True, "loop"), (False, "sync")])
def test_only_async_safe_middleware_runs_in_the_event_loop(use, async_safe, thread):
    threads = []
    use(lambda _: suppress(threads.append(threading.current_thread().name)), async_safe=async_safe)
    calls.note_async.enqueue()

    steps.work()

    assert [name.rpartition("-")[2] for name in threads] == [thread]


@pytest.mark.parametrize(
    ("moment", "expected", "has_failed"),
    [
        ("entry", ["enter outer", "outer saw CancelledError"], True),
        ("exit", ["enter outer", "exit outer"], False),
    ],
)
def test_cancelled_coroutine_still_exits_the_middleware(use, moment, expected, has_failed):
    events, reached, cancelled = [], threading.Event(), threading.Event()

    def wait_at(place):
        if place == moment:
            reached.set()
            assert cancelled.wait(PATIENCE)

    @contextmanager
    def slow(message):
        wait_at("entry")
        yield
        wait_at("exit")

    async def run_and_cancel():
        delivery = asyncio.create_task(
            executor.plan_of(message).run_async(message), context=executor.contexts.new_context()
        )
        await asyncio.to_thread(reached.wait, PATIENCE)
        for _ in range(3):
            delivery.cancel()
            await asyncio.sleep(0)
        cancelled.set()
        return await delivery

    use(recording(events, "outer"), slow)
    calls.note_async.enqueue()
    (message,) = Message.objects.claim("default")
    executor = Executor(handlers={}, using="default")

    result = asyncio.run(run_and_cancel())

    executor.contexts.close()
    assert (events, result.error is not None) == (expected, has_failed)
