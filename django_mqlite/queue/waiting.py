"""Wait for tasks to end.

One thread of the process reads for all waiters, so a waiter needs no thread, connection or file
watch of its own. The notifier wakes that thread. It also polls, because a worker notifies only
after a waiter has announced itself.
"""

import asyncio
import math
import time
from concurrent.futures import Future, InvalidStateError
from contextlib import closing, suppress
from dataclasses import dataclass, field
from threading import Event, Lock, Thread
from typing import TYPE_CHECKING

from django.db import Error, connections

from ..transactions import close_broken_connection, service_connection
from ..transactions.notifier import announce_waiting
from ..transactions.notifier.wakeup import Wakeup
from ..types import UNFINISHED
from ..utils.platforms import system
from .lookup import message_of_task
from .support.base import get_model

if TYPE_CHECKING:
    from ..models import Message

FIRST_POLL = 0.01
SLOW_POLL = 0.25
"""Seconds between two polls: a quarter of the time waited, within these bounds."""

NOTIFICATION_PAUSE = 0.002
"""Minimum seconds between two events of next_notification()."""

ANNOUNCE_INTERVAL = 2.0
"""Seconds between two announcements to the workers."""

LINGER = 2.0
"""Seconds that the thread outlives its last waiter. DROP DATABASE waits 5 s for a connection."""

GRACE = 2.0
"""Seconds that a waiter waits beyond its timeout for a database that is slow to answer."""

NO_ANSWER = "The database did not answer in time, so the status of the task is unknown."

BATCH = 500

type Key = tuple[str, str]
"""The alias of a database and its name, which a test runner changes."""


def wait_for_task(
    using: str, task_id: str, timeout: float | None, queue: str | None = None
) -> Message | None:
    """Return the message of the task once it has ended, or as it is after `timeout` seconds.

    Returns None as soon as there is no such message: it never existed, or it was deleted. Only
    committed changes are seen, and the caller's connection is not used. A database error is retried
    until the timeout and then raised. Raises TimeoutError only if the database does not answer.
    `queue` is as in of_task().
    """
    future = _watch(using, task_id, timeout, queue)
    try:
        return future.result(None if timeout is None else timeout + GRACE)
    except TimeoutError:
        raise TimeoutError(NO_ANSWER) from None
    finally:
        future.cancel()


async def await_task(
    using: str,
    task_id: str,
    timeout: float | None,  # noqa: ASYNC109
    queue: str | None = None,
) -> Message | None:
    """Run wait_for_task() from a coroutine, without a thread. It can be cancelled."""
    try:
        async with asyncio.timeout(None if timeout is None else timeout + GRACE):
            return await asyncio.wrap_future(_watch(using, task_id, timeout, queue))
    except TimeoutError:
        raise TimeoutError(NO_ANSWER) from None


def next_notification(using: str) -> Event:
    """Return an event that is set when a task may have ended, for a caller that reads for itself.

    Call it before each read, and wait no longer than poll_pause().
    """
    with _lock:
        return _watcher_of(using).next_notification()


def poll_pause(waited: float) -> float:
    """Return the seconds until the next read if no notification arrives."""
    return min(max(waited / 4, FIRST_POLL), SLOW_POLL)


@dataclass(slots=True, eq=False)
class Waiter:
    """A caller that waits. Times are those of time.monotonic()."""

    task_id: str
    queue: str | None
    started: float
    deadline: float
    future: Future[Message | None] = field(default_factory=Future)
    message: int | None = None
    """The id of the task's message, once it has been read."""

    def end(self, answer: Message | Exception | None) -> None:
        """Return the answer to the caller, or raise it there."""
        with suppress(InvalidStateError):  # the caller has cancelled
            if isinstance(answer, Exception):
                self.future.set_exception(answer)
            else:
                self.future.set_result(answer)

    def next_read_in(self, now: float) -> float:
        """Return the seconds until the task is read again if no notification arrives."""
        return min(poll_pause(now - self.started), self.deadline - now)


class Watcher:
    """The thread that reads the awaited tasks of one database."""

    def __init__(self, using: str, key: Key) -> None:
        self._using, self._key = using, key
        self._announce_at = 0.0
        self._waiters: list[Waiter] = []
        self._wakeup: Wakeup | None = None
        self._last_needed = time.monotonic()
        self._notified = Event()
        Thread(target=self._run, name="mqlite-results", daemon=True).start()

    def add(self, waiter: Waiter) -> None:
        """Register the waiter. The caller holds the lock."""
        self._waiters.append(waiter)
        if self._wakeup is not None:
            self._wakeup.notify()

    def next_notification(self) -> Event:
        """Return the event of the next notification. The caller holds the lock."""
        self._last_needed = time.monotonic()
        return self._notified

    def _run(self) -> None:
        try:
            with (
                closing(connections[self._using]),
                service_connection(self._using),
                closing(Wakeup(self._using, results=True)) as wakeup,
            ):
                self._wakeup = wakeup
                while (seconds := self._poll()) is not None:
                    wakeup.wait(seconds)
        except Exception as error:  # noqa: BLE001 - the waiters raise it
            with _lock:
                if _watchers.get(self._key) is self:
                    del _watchers[self._key]
            for waiter in self._waiters:
                waiter.end(error)

    def _poll(self) -> float | None:
        """Answer the waiters that are due; return the seconds to wait, or None to end."""
        started = time.monotonic()
        with _lock:
            self._waiters = [waiter for waiter in self._waiters if not waiter.future.done()]
            waiters = self._waiters.copy()
            self._notified.set()
            self._notified = Event()
            if not waiters and started >= self._last_needed + LINGER:
                del _watchers[self._key]
                return None
        try:
            if started >= self._announce_at:
                self._announce_at = started + ANNOUNCE_INTERVAL
                announce_waiting(self._using)
            for first in range(0, len(waiters), BATCH):
                self._answer(waiters[first : first + BATCH], now=started)
        except Error as error:
            close_broken_connection(self._using)
            for waiter in waiters:
                if waiter.deadline <= started:
                    waiter.end(error)
        if not waiters:
            time.sleep(NOTIFICATION_PAUSE)
            return self._last_needed + LINGER - started
        self._last_needed = now = time.monotonic()
        time.sleep(min(now - started, FIRST_POLL))  # a busy database notifies all the time
        return min(waiter.next_read_in(now) for waiter in waiters)

    def _answer(self, waiters: list[Waiter], *, now: float) -> None:
        """Read the states in one statement, and a whole message only if it is new or due."""
        messages = get_model("Message").unscoped.db_manager(self._using)
        known = {waiter.message for waiter in waiters if waiter.message is not None}
        states = dict(messages.filter(pk__in=known).order_by().values_list("pk", "state"))
        for waiter in waiters:
            is_overdue = waiter.deadline <= now
            if states.get(waiter.message or 0) in UNFINISHED and not is_overdue:
                continue
            message = message_of_task(self._using, waiter.task_id, waiter.queue)
            if message is None or message.state not in UNFINISHED or is_overdue:
                waiter.end(message)
            else:
                waiter.message = message.pk


_watchers: dict[Key, Watcher] = {}
_lock = Lock()


def _watch(
    using: str, task_id: str, timeout: float | None, queue: str | None
) -> Future[Message | None]:
    now = time.monotonic()
    waiter = Waiter(task_id, queue, now, math.inf if timeout is None else now + timeout)
    with _lock:
        _watcher_of(using).add(waiter)
    return waiter.future


def _watcher_of(using: str) -> Watcher:
    key = using, str(connections.settings[using]["NAME"])
    if key not in _watchers:
        _watchers[key] = Watcher(using, key)
    return _watchers[key]


def _forget_watchers() -> None:
    """Start without watchers in a forked process, which does not inherit their threads."""
    global _lock
    _lock = Lock()
    _watchers.clear()


system.register_at_fork(after_in_child=_forget_watchers)
