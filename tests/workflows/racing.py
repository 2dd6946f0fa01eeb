"""Workflows whose deliveries run on real connections, and stop at a given statement."""

from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from threading import Event
from typing import Any

from django.contrib.auth.models import Group
from django.db import connection
from django.tasks import task

from django_mqlite import Reject
from django_mqlite.models import Message
from django_mqlite.store.base.statement import Statement
from django_mqlite.utils.foreign_code import own_wrapper
from django_mqlite.worker.inline.worker import deliver
from django_mqlite.workflows import Call, workflow
from django_mqlite.workflows.models import Step
from tests.support.sessions import Caller
from tests.support.waiting import PATIENCE, wait_until


@task
def echo(value):
    return value


@task
def fail_once():
    if Group.objects.get_or_create(name="failed")[1]:
        raise Reject("Broken")
    return "repaired"


@task(takes_context=True)
def split(context):
    context.batch.add([Call(echo, 1), Call(echo, 2)])


@workflow
def fan_out(flow, count, group_id=None):
    child = echo.using(group_id=group_id) if group_id else echo
    return flow.gather("children", [Call(child, number) for number in range(count)])


@workflow
def fragile(flow):
    return flow.call("child", Call(fail_once))


@workflow
def nested(flow):
    return flow.call("child", Call(fragile))


@workflow
def receive(flow):
    return flow.receive("first", "event", "other").value


@workflow
def drain_inbox(flow, values=()):
    values = [*values, flow.receive("next", "event").value]
    return flow.restart(values) if len(values) < 3 else values


@workflow
def listen(flow, timeout=None):
    flow.step("begin", int)
    return flow.wait("event", timeout=timeout)


@workflow
def write(flow):
    return flow.atomic_step("write", lambda: Group.objects.create(name="effect").name)


def stored(result: Any) -> Message:
    """Return the current message of a task's result."""
    return Message.objects.get(message_id=result.id)


def child_states(result: Any) -> list[str]:
    rows = Step.objects.filter(run=stored(result).pk, kind="child")
    return list(rows.order_by("position").values_list("state", flat=True))


def delivery() -> Callable[[], BaseException | None]:
    """Claim the next message; return the function that runs and settles it."""
    (message,) = Message.objects.claim("default")
    return partial(deliver, message, {}, "default")


def deliver_next(count: int = 1) -> None:
    for _ in range(count):
        delivery()()


class Paused(Caller):
    """A function in a thread, stopped the first time that it reaches a statement.

    A statement that would commit by itself is stopped `after` its work, but before that commit.
    """

    def __init__(
        self,
        function: Callable[[], Any],
        *,
        before: Statement | None = None,
        after: Statement | None = None,
    ) -> None:
        super().__init__()
        self._reached, self._resumed = Event(), Event()

        @own_wrapper  # it reads the named form of the statements
        def observe(execute: Any, sql: str, *arguments: Any) -> Any:
            self._pause_if(before is not None and sql == before.sql)
            is_reached, driver = after is not None and sql == after.sql, connection.connection
            with driver.transaction() if is_reached and driver.autocommit else nullcontext():
                result = execute(sql, *arguments)
                self._pause_if(is_reached)
            return result

        def call() -> Any:
            with connection.execute_wrapper(observe):
                return function()

        self.start(call)
        wait_until(lambda: self._reached.is_set() or not self._running.is_alive(), "the statement")
        assert self._reached.is_set(), self.end()

    def _pause_if(self, is_reached: bool) -> None:
        if is_reached:
            self._reached.set()
            assert self._resumed.wait(PATIENCE)

    def resume(self) -> None:
        self._resumed.set()

    def finish(self) -> Any:
        """Let the function go on, and return its result."""
        self.resume()
        return self.end()


def waiting(function: Callable[[], Any]) -> Caller:
    """Call the function in a thread, and return once it waits for a lock."""
    caller = Caller()
    caller.start(function)
    caller.wait_for_lock()
    return caller


def left_open(*functions: Callable[[], Any]) -> Caller:
    """Call the functions in a transaction of another thread, and leave it open."""
    caller = Caller()
    caller.inside(*functions)
    return caller
