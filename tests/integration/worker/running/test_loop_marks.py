"""The mark that Playwright leaves in a thread; tests/pools/test_playwright.py has the real one."""

import asyncio
from contextlib import closing

import greenlet
import pytest
from django.core.exceptions import SynchronousOnlyOperation
from django.db import connections

from django_mqlite.handlers import Handler
from django_mqlite.models import Message
from django_mqlite.utils import loop_marks
from django_mqlite.utils.loop_marks import call_with_mark, hide_mark
from django_mqlite.worker.running import executor as executor_module
from django_mqlite.worker.running.executor import Executor
from tests.support.attempts import run_attempt
from tests.support.operations import claim_one


@pytest.fixture
def loop(transactional_db, queue, monkeypatch):
    monkeypatch.setattr(loop_marks, "_thread", loop_marks._OfThread())
    tracer = greenlet.gettrace()
    with closing(asyncio.new_event_loop()) as loop:
        yield loop
        asyncio._set_running_loop(None)
        greenlet.settrace(tracer)


def test_next_handler_has_the_mark_and_the_connection_of_its_thread(loop):
    seen = []

    def handle(message):
        seen.append((asyncio._get_running_loop(), connections["default"]))
        asyncio._set_running_loop(loop)
        message.complete()

    handlers = {"jobs": Handler(queue="jobs", function=handle)}
    for number in range(2):
        Message.objects.enqueue("jobs", number)
        assert run_attempt(claim_one("jobs"), handlers).error is None

    assert seen == [(None, connections["default"]), (loop, connections["default"])]


@pytest.mark.parametrize("step", ["handler_of", "call_under_lease"])
def test_mark_that_an_import_or_a_middleware_leaves_is_hidden(loop, monkeypatch, step):
    def leave_mark(*arguments):
        result = original(*arguments)
        asyncio._set_running_loop(loop)
        return result

    original = getattr(executor_module, step)
    monkeypatch.setattr(executor_module, step, leave_mark)
    monkeypatch.setattr(executor_module, "close_old_connections", Message.objects.count)
    handlers = {"jobs": Handler(queue="jobs", function=id)}
    Message.objects.enqueue("jobs", 1)

    assert run_attempt(claim_one("jobs"), handlers).error is None
    assert asyncio._get_running_loop() is None


def test_mark_that_a_receiver_leaves_is_hidden(loop):
    Executor(handlers={}, using="default").send_signals(lambda: asyncio._set_running_loop(loop))

    assert asyncio._get_running_loop() is None
    assert call_with_mark(asyncio._get_running_loop) is loop


def test_caller_of_an_inline_task_keeps_its_own_mark(loop):
    asyncio._set_running_loop(loop)

    call_with_mark(list)

    assert asyncio._get_running_loop() is loop


def test_coroutine_of_a_task_still_cannot_query(loop):
    async def enqueue():
        Message.objects.enqueue("jobs", 1)

    with pytest.raises(SynchronousOnlyOperation, match="aenqueue"):
        call_with_mark(asyncio.run, enqueue())


def test_callback_of_a_server_still_cannot_query(loop):
    asyncio._set_running_loop(loop)

    with pytest.raises(SynchronousOnlyOperation, match="aenqueue"):
        Message.objects.enqueue("jobs", 1)


def test_switch_of_greenlets_restores_the_mark_and_reaches_other_tracers(loop):
    events = []
    greenlet.settrace(lambda event, _: events.append(event))
    asyncio._set_running_loop(loop)
    hide_mark()

    assert greenlet.greenlet(asyncio._get_running_loop).switch() is loop
    assert events == ["switch", "switch"]


def test_greenlet_of_a_coroutine_keeps_its_loop(loop):
    async def switch():
        return greenlet.greenlet(asyncio._get_running_loop).switch()

    asyncio._set_running_loop(loop)
    hide_mark()

    assert asyncio.run(switch()) not in (None, loop)
