"""Long polls: requests that wait for a message, woken after one read per commit.

One thread watches the database for all of them. After a commit it reads which queues have claimable
messages and wakes one request of each. A request that gets messages wakes two others, so the number
of claims depends on the number of messages, and not on the number of requests that wait.
"""

import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from threading import Lock, Thread

from django.db import Error, connections

from ..queue import lookup
from ..queue.delivery.claim import claimable
from ..transactions import close_broken_connection, service_connection
from ..transactions.notifier.wakeup import Wakeup
from ..worker.database_errors import FIRST_RETRY_DELAY

RECHECK_INTERVAL = 1.0
"""Seconds until queues are read without a commit, because a rate limit ends with time."""

IDLE_INTERVAL = 60.0
"""Seconds between two rounds of the thread while no request waits."""

WOKEN_BY_SUCCESS = 2


@dataclass(slots=True, eq=False)
class Waiter:
    """A request that waits. `wake` is called at most once, from any thread."""

    queue: str
    wake: Callable[[], None]
    woken: bool = False

    def take_wake(self) -> bool:
        """Return whether the waiter was woken; if so, the caller claims, and no other instead."""
        woken, self.woken = self.woken, False
        return woken


class Polls:
    """The requests that wait for messages, by queue."""

    def __init__(self, using: str) -> None:
        self._using = using
        self._lock = Lock()
        self._waiters: defaultdict[str, deque[Waiter]] = defaultdict(deque)
        self._wakeup: Wakeup | None = None
        self._thread: Thread | None = None
        self._is_idle = True
        self.closed = False

    @contextmanager
    def waiting(self, queue: str, wake: Callable[[], None]) -> Iterator[Waiter]:
        """Register a waiter for the block. Claim inside it, so that no commit is missed."""
        waiter = Waiter(queue, wake)
        self.add(waiter)
        try:
            yield waiter
        finally:
            self.remove(waiter)

    def add(self, waiter: Waiter) -> None:
        """Register the waiter. Claim after this call, and watch() if there is nothing."""
        with self._lock:
            if not self.closed:
                self._waiters[waiter.queue].append(waiter)
                return
        waiter.wake()

    def remove(self, waiter: Waiter) -> None:
        """Stop waiting; if the waiter was woken, wake another one instead."""
        with self._lock:
            waiters = self._waiters[waiter.queue]
            if waiter in waiters:
                waiters.remove(waiter)
            if not waiters:
                del self._waiters[waiter.queue]
        if waiter.woken:
            self.wake(waiter.queue)

    def wake(self, queue: str, count: int = 1) -> None:
        """Wake this number of requests of the queue, those that have waited longest first."""
        with self._lock:
            waiters = self._waiters[queue]
            woken = [waiters.popleft() for _ in range(min(count, len(waiters)))]
            if not waiters:
                del self._waiters[queue]
            for waiter in woken:
                waiter.woken = True
        for waiter in woken:
            waiter.wake()

    def wake_after_success(self, queue: str) -> None:
        """Wake the next requests of a queue that had messages, because it may have more."""
        self.wake(queue, WOKEN_BY_SUCCESS)

    def close(self) -> None:
        """Wake every request, and those that come later; end the thread."""
        with self._lock:
            self.closed = True
            woken = [waiter for waiters in self._waiters.values() for waiter in waiters]
            self._waiters.clear()
            wakeup, thread = self._wakeup, self._thread
        for waiter in woken:
            waiter.wake()
        if wakeup is not None and thread is not None:
            wakeup.notify()
            thread.join()

    def watch(self) -> None:
        """Make sure that commits wake the registered waiters; those since add() do, too."""
        with self._lock:
            if not self.closed:
                self._start()

    def _start(self) -> None:
        if self._thread is None:
            self._wakeup = Wakeup(self._using)
            self._thread = Thread(
                target=self._run, args=(self._wakeup,), name="mqlite-http-polls", daemon=True
            )
            self._thread.start()
        elif self._wakeup is not None and self._is_idle:
            self._wakeup.notify()

    def _run(self, wakeup: Wakeup) -> None:
        try:
            with service_connection(self._using):
                self._watch(wakeup)
        finally:
            wakeup.close()
            connections.close_all()

    def _watch(self, wakeup: Wakeup) -> None:
        version, recheck_at = -1, 0.0
        while not self.closed:
            with self._lock:
                self._is_idle = not self._waiters
            seconds = IDLE_INTERVAL if self._is_idle else wakeup.poll_interval
            wakeup.wait(seconds, for_messages=not self._is_idle)
            if not self._waiters:
                continue
            try:
                current = lookup.data_version(self._using)
                if current == version and time.monotonic() < recheck_at:
                    continue
                queues = claimable(self._using)
            except Error:
                close_broken_connection(self._using)
                time.sleep(FIRST_RETRY_DELAY)  # the requests that write report the error
                continue
            version, recheck_at = current, time.monotonic() + RECHECK_INTERVAL
            for queue in queues & self._waiters.keys():
                self.wake(queue)
