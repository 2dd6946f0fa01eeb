"""Wake the processes that wait for messages, after each commit.

`sqlite` touches a file beside the database, `postgresql` sends a notification. A doorbell that
fails costs latency only, because processes that wait for it also poll slowly.

The end of a task rings a second doorbell, which workers do not listen to. It rings only if a
process has announced that it waits for results.
"""

from collections.abc import Callable
from pathlib import Path
from types import MethodType
from typing import Any, Protocol

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ..django_internals import newest_commit_hooks
from . import postgresql, sqlite
from .sqlite import sidecar

__all__ = [
    "Doorbell",
    "announce_waiting",
    "database_path",
    "open_doorbell",
    "open_results_doorbell",
    "poll_interval",
    "ring_after_commit",
    "ring_results_after_commit",
    "sidecar",
]


BY_VENDOR: dict[str, Any] = {"sqlite": sqlite, "postgresql": postgresql}


class Doorbell(Protocol):
    """A descriptor that becomes readable after each commit, for selectors."""

    def fileno(self) -> int: ...

    def expect(self, *, messages: bool) -> float:
        """Set whether enqueues must ring; return the longest wait in seconds. Raises OSError."""

    def drain(self) -> None:
        """Discard pending events. Raises OSError if the doorbell no longer works."""

    def close(self) -> None: ...


RECENT_HOOKS = 16
"""The number of recent commit hooks that are searched for an earlier ring. Searching all of them
for each message would make a long transaction quadratic."""


def ring_after_commit(
    connection: BaseDatabaseWrapper, ring: Callable[[Any], None] | None = None
) -> None:
    """Wake the processes that wait: after the open transaction commits, or now if there is none.

    The messages of a transaction share one ring. Django does not notice the commit of a caller that
    has turned autocommit off, so workers find its messages when they poll.
    """
    ring = ring or BY_VENDOR[connection.vendor].ring
    if connection.in_atomic_block:
        hook = MethodType(ring, connection)  # unlike a partial, it is equal to an earlier one
        if hook not in newest_commit_hooks(connection, RECENT_HOOKS):
            connection.on_commit(hook, robust=True)
    elif connection.autocommit:
        ring(connection)


def ring_results_after_commit(connection: BaseDatabaseWrapper) -> None:
    """Wake the processes that wait for results, if there may be any."""
    vendor = BY_VENDOR[connection.vendor]
    if vendor.is_awaited(connection):
        ring_after_commit(connection, vendor.ring_results)


def announce_waiting(using: str) -> None:
    """Ask the workers to ring when a task ends. Repeat it every few seconds while waiting."""
    # On SQLite, the waiter has created the doorbell's file, which is announcement enough.
    if (connection := connections[using]).vendor == "postgresql":
        BY_VENDOR[connection.vendor].announce_waiting(connection)


def open_results_doorbell(using: str) -> Doorbell | None:
    """Return a doorbell as open_doorbell() does, which also rings when a task ends."""
    connection = connections[using]
    vendor = BY_VENDOR[connection.vendor]
    doorbell: Doorbell | None = vendor.open_doorbell(connection, results=True)
    return doorbell


def open_doorbell(using: str) -> Doorbell | None:
    """Return the doorbell of the database, or None if it has none, or none that can be opened."""
    connection = connections[using]
    doorbell: Doorbell | None = BY_VENDOR[connection.vendor].open_doorbell(connection)
    return doorbell


def poll_interval(using: str, doorbell: Doorbell | None) -> float:
    """Return the seconds between two queries for commits that did not ring the doorbell."""
    vendor = BY_VENDOR[connections[using].vendor]
    seconds: float = vendor.FAST_POLL if doorbell is None else vendor.SLOW_POLL
    return seconds


def database_path(using: str) -> Path | None:
    """Return the path of the database, or None if it is not a file."""
    connection = connections[using]
    return sqlite.database_path(connection) if connection.vendor == "sqlite" else None
