"""Keep connections that were given back, for the next user, and close those that nobody takes."""

import math
import os
import time
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from threading import Condition, RLock, Thread
from typing import NamedTuple, Protocol


class Closable(Protocol):
    """A connection of any kind."""

    def close(self) -> None: ...


class _Spare[C: Closable](NamedTuple):
    connection: C
    key: object
    expires_at: float


class Spares[C: Closable]:
    """Spare connections, oldest first. While there is one, a thread closes those that expire."""

    _spares: list[_Spare[C]]
    _due: deque[C]
    _watcher: Thread | None

    def __init__(self, thread_name: str, *, limit: float = math.inf) -> None:
        self._thread_name, self._limit = thread_name, limit
        self._forked_at = -math.inf
        self.forget()

    def __len__(self) -> int:
        return len(self._spares)

    def __iter__(self) -> Iterator[C]:
        return iter([spare.connection for spare in self._spares])

    def is_recent(self, opened_at: float, max_age: float) -> bool:
        """Return False if a connection is too old to be kept, or a fork has inherited it."""
        return opened_at > max(self._forked_at, time.monotonic() - max_age)

    def put(self, connection: C, key: object = None, *, seconds: float) -> None:
        """Keep the connection for that long."""
        with self._changed:
            self._spares.append(_Spare(connection, key, time.monotonic() + seconds))
            is_watched = self._watch()
        if not is_watched or len(self) > self._limit:
            self.close(count=1)

    def take(self, key: object = None, *, newest: bool = False) -> C | None:
        """Remove the oldest or the newest spare with this key, and return it."""
        with self._changed:
            for spare in reversed(self._spares) if newest else self._spares:
                if spare.key == key:
                    self._spares.remove(spare)
                    return spare.connection
        return None

    def close(self, *, count: int | None = None, due_at: float = math.inf) -> None:
        """Close all spares or the oldest ones, and wait for any that another thread is closing."""
        with self._changed:
            due = [spare for spare in self._spares[:count] if spare.expires_at <= due_at]
            self._spares = [spare for spare in self._spares if spare not in due]
            self._due.extend(spare.connection for spare in due)
            self._changed.notify()
        with self._closing:  # its owner needs no other lock, so a signal handler can wait here
            while self._due:
                with suppress(Exception):
                    self._due.popleft().close()

    def before_fork(self) -> None:
        """End the reuse of all open connections, because the new process may use or close them."""
        self._forked_at, watcher = time.monotonic(), self._watcher
        self.close()
        if watcher and self._pid == os.getpid():
            watcher.join(0.1)  # Python warns of a fork in a process with threads

    def forget(self) -> None:
        """Start without spares, as a forked process must. Another thread may have held a lock."""
        self._changed, self._closing = Condition(), RLock()
        self._spares, self._due, self._watcher = [], deque(), None
        self._pid = os.getpid()

    def _watch(self) -> bool:
        """Start the thread unless it runs; return False if that is not possible."""
        if self._watcher is None or self._pid != os.getpid():  # uWSGI forks without Python's hooks
            watcher = Thread(target=self._close_expired, name=self._thread_name, daemon=True)
            try:
                watcher.start()
            except RuntimeError:  # the process has too many threads, or is exiting
                return False
            self._watcher, self._pid = watcher, os.getpid()
        return True

    def _close_expired(self) -> None:
        while True:
            with self._changed:
                if not self._spares:
                    self._watcher = None
                    return
                self._changed.wait(self._spares[0].expires_at - time.monotonic())
            self.close(due_at=time.monotonic())
