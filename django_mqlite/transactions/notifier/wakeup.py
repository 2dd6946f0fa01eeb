"""Wake a loop, such as a worker's: on a commit, at another thread's request, or on a timeout."""

import contextlib
import selectors
import socket
import time

from django.db import connections

from ...utils.engines import engine_of
from .. import notifier

REOPEN_INTERVAL = 5.0
"""Seconds between two attempts to open a notifier that cannot be opened, or that has failed."""

MAX_OPENING_SHARE = 0.02
"""The share of the time that such attempts may take."""

FIRST_REMOTE_POLL, SLOW_REMOTE_POLL = 0.1, 1.0
"""Seconds between two polls of libSQL, which has no notifier: after an event, and at most."""


class Wakeup:
    """Wait for a notification from this process or from the database's notifier.

    With `results`, the end of a task also ends the wait.
    """

    def __init__(self, using: str, *, results: bool = False) -> None:
        self._using = using
        self._results = results
        self._backs_off = engine_of(connections[using]).uses_http
        self._reader, self._writer = socket.socketpair()
        self._reader.setblocking(False)
        self._writer.setblocking(False)
        self._selector = selectors.DefaultSelector()
        self._selector.register(self._reader, selectors.EVENT_READ)
        self._notified = False
        self._notifier: notifier.Notifier | None = None
        self._reopen_at = 0.0
        self.poll_interval = notifier.poll_interval(using, None)
        """Maximum seconds until a commit is noticed."""
        self._open_notifier()

    def notify(self) -> None:
        """Wake the loop, from any thread. Publish the change before calling this."""
        if self._notified:
            return  # one notification is enough for handlers that finish at the same time
        self._notified = True
        with contextlib.suppress(OSError):  # closed already
            self._writer.send(b"!")

    def wait(self, seconds: float, *, for_messages: bool = True) -> bool:
        """Wait for an event, at most this many seconds; return whether there was one.

        If `for_messages` is false, enqueues need not send a notification.
        """
        if self._notifier is None and time.monotonic() >= self._reopen_at:
            self._open_notifier()
        if self._notifier is not None:
            try:
                seconds = min(seconds, self._notifier.expect(messages=for_messages))
            except OSError:
                self._drop_notifier()
                seconds = 0
        events = self._selector.select(seconds)
        for key, _ in events:
            if key.fileobj is self._reader:
                with contextlib.suppress(BlockingIOError):
                    self._reader.recv(4096)
            else:
                self._drain_notifier()
        self._notified = False  # before the caller reads, so that later changes notify again
        if self._backs_off:
            longer = min(self.poll_interval + seconds / 2, SLOW_REMOTE_POLL)
            self.poll_interval = FIRST_REMOTE_POLL if events else longer
        return bool(events)

    def close(self) -> None:
        """Close the descriptors."""
        self._close_notifier()
        self._selector.close()
        self._reader.close()
        self._writer.close()

    def _open_notifier(self) -> None:
        started = time.monotonic()
        open_notifier = notifier.open_results_notifier if self._results else notifier.open_notifier
        self._notifier = open_notifier(self._using)
        # Connecting to an address that does not answer blocks the worker's claims. The longer an
        # attempt took, the later the next one follows.
        took = time.monotonic() - started
        self._reopen_at = started + max(REOPEN_INTERVAL, took / MAX_OPENING_SHARE)
        if self._notifier is not None:
            self._selector.register(self._notifier, selectors.EVENT_READ)
            self.poll_interval = notifier.poll_interval(self._using, self._notifier)

    def _drain_notifier(self) -> None:
        if self._notifier is not None:
            try:
                self._notifier.drain()
            except OSError:
                self._drop_notifier()

    def _drop_notifier(self) -> None:
        """Poll instead, because the database server has closed the connection."""
        self._close_notifier()
        self.poll_interval = notifier.poll_interval(self._using, None)

    def _close_notifier(self) -> None:
        if self._notifier is not None:
            self._selector.unregister(self._notifier)
            self._notifier.close()
            self._notifier = None
