"""Wake the processes that wait for messages, after each commit.

`sqlite` touches a file beside the database, `postgresql` sends a notification. A notifier that
fails costs latency only, because processes that wait for it also poll slowly.

The end of a task triggers a second notifier, which workers do not listen to. It is used only if a
process has announced that it waits for results.
"""

from collections.abc import Callable
from pathlib import Path
from types import MethodType
from typing import Any, Protocol

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ...utils.platforms import system
from ..django_internals import newest_commit_hooks
from . import postgresql, sqlite
from .sqlite import sidecar

__all__ = [
    "Notifier",
    "announce_waiting",
    "database_path",
    "notify_after_commit",
    "notify_results_after_commit",
    "open_notifier",
    "open_results_notifier",
    "poll_interval",
    "sidecar",
]


BY_VENDOR: dict[str, Any] = {"sqlite": sqlite, "postgresql": postgresql}


class Notifier(Protocol):
    """A descriptor that becomes readable after each commit, for selectors."""

    def fileno(self) -> int: ...

    def expect(self, *, messages: bool) -> float:
        """Set whether enqueues must notify; return the longest wait in seconds. Raises OSError."""

    def drain(self) -> None:
        """Discard pending events. Raises OSError if the notifier no longer works."""

    def close(self) -> None: ...


RECENT_HOOKS = 16
"""The number of recent commit hooks that are searched for an earlier notification. Searching all of
them for each message would make a long transaction quadratic."""


def notify_after_commit(
    connection: BaseDatabaseWrapper, notify: Callable[[Any], None] | None = None
) -> None:
    """Wake the processes that wait: after the open transaction commits, or now if there is none.

    The messages of a transaction share one notification. Django does not notice the commit of a
    caller that has turned autocommit off, so workers find its messages when they poll.
    """
    notify = notify or BY_VENDOR[connection.vendor].notify
    if connection.in_atomic_block:
        hook = MethodType(notify, connection)  # unlike a partial, it is equal to an earlier one
        if hook not in newest_commit_hooks(connection, RECENT_HOOKS):
            connection.on_commit(hook, robust=True)
    elif connection.autocommit:
        notify(connection)


def notify_results_after_commit(connection: BaseDatabaseWrapper) -> None:
    """Wake the processes that wait for results, if there may be any."""
    vendor = BY_VENDOR[connection.vendor]
    if vendor.is_awaited(connection):
        notify_after_commit(connection, vendor.notify_results)


def announce_waiting(using: str) -> None:
    """Ask the workers to report the end of each task. Repeat it every few seconds while waiting."""
    # On SQLite, the waiter has created the notifier's file, which is announcement enough.
    if (connection := connections[using]).vendor == "postgresql":
        BY_VENDOR[connection.vendor].announce_waiting(connection)


def open_results_notifier(using: str) -> Notifier | None:
    """Return a notifier as open_notifier() does, which also reports the end of a task."""
    connection = connections[using]
    vendor = BY_VENDOR[connection.vendor]
    notifier: Notifier | None = vendor.open_notifier(connection, results=True)
    return notifier


def open_notifier(using: str) -> Notifier | None:
    """Return the notifier of the database, or None if it has none, or none that can be opened."""
    connection = connections[using]
    notifier: Notifier | None = BY_VENDOR[connection.vendor].open_notifier(connection)
    return notifier


def poll_interval(using: str, notifier: Notifier | None) -> float:
    """Return the seconds between two queries for commits that sent no notification."""
    vendor = BY_VENDOR[connections[using].vendor]
    seconds: float = vendor.FAST_POLL if notifier is None else vendor.SLOW_POLL
    return seconds


def database_path(using: str) -> Path | None:
    """Return the path of the database, or None if it is not a file."""
    connection = connections[using]
    return sqlite.database_path(connection) if connection.vendor == "sqlite" else None


def mounted_file(using: str) -> Path | None:
    """Return the database's file if it is mounted into a container without its directory."""
    path = database_path(using)
    return path if path and system.is_mount_point(path.resolve()) else None
