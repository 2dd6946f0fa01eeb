"""The notifier of a SQLite database: a file beside it, touched after each commit.

The database file itself is never watched or touched: closing any descriptor of it would drop this
process's locks. The notifier's file exists only if a waiting process has created it.
"""

import contextlib
import math
import os
import time
from functools import lru_cache
from pathlib import Path

from django.db.backends.base.base import BaseDatabaseWrapper

from ...sqlite3.paths import RESULTS, WORKERS, file_of
from ...utils.platforms import system

SLOW_POLL = 0.25
FAST_POLL = 0.02
"""Seconds between two queries for commits that were not noticed: with and without a notifier."""


def database_path(connection: BaseDatabaseWrapper) -> Path | None:
    """Return the path of the database, or None if it is not a file."""
    return _path(str(connection.settings_dict["NAME"]))


# Cached, because parsing a path costs more than touching the file, and because a relative path
# must keep its meaning when the process changes its directory.
_path = lru_cache(maxsize=16)(file_of)


def sidecar(path: Path, suffix: str) -> Path:
    """Return the path of a file beside the real database file, as SQLite names its own."""
    real = path.resolve()
    return real.with_name(f"{real.name}{suffix}")


def notifier_path(connection: BaseDatabaseWrapper, suffix: str = WORKERS) -> Path | None:
    """Return the path of the notifier's file, or None if the database is not a file."""
    name = _beside(str(connection.settings_dict["NAME"]), suffix)
    return Path(name) if name else None


@lru_cache(maxsize=16)
def _beside(database: str, suffix: str) -> str:
    path = _path(database)
    return "" if path is None else str(sidecar(path, suffix))


def notify(connection: BaseDatabaseWrapper) -> None:
    """Touch the notifier's file, if there is one."""
    try:
        if name := _beside(str(connection.settings_dict["NAME"]), WORKERS):
            os.utime(name)
    except OSError:
        pass  # the file is missing or read-only; workers also poll


MISSING_FOR = 1.0
"""Seconds until a worker tries again to touch the file of the results notifier."""

_missing_until: dict[str, float] = {}


def is_awaited(connection: BaseDatabaseWrapper) -> bool:
    """Return whether a process may be waiting for results.

    The first waiter creates the notifier's file. If it was missing last time, this returns False
    for MISSING_FOR seconds, so that not every completion pays for a failing system call.
    """
    return time.monotonic() >= _missing_until.get(connection.alias, 0)


def notify_results(connection: BaseDatabaseWrapper) -> None:
    """Touch the file of the results notifier, if there is one."""
    try:
        os.utime(_beside(str(connection.settings_dict["NAME"]), RESULTS))
    except OSError:
        _missing_until[connection.alias] = time.monotonic() + MISSING_FOR


class FileNotifier:
    """A watch of notifier files. Touching a file is cheap, so every enqueue notifies."""

    def __init__(self, *paths: Path) -> None:
        watch = system.watch_files(*paths)
        self.fileno, self.drain, self.close = watch.fileno, watch.drain, watch.close

    def expect(self, *, messages: bool) -> float:
        """Return infinity: a file watch is never muted, so the wait needs no limit."""
        return math.inf


def open_notifier(connection: BaseDatabaseWrapper, *, results: bool = False) -> FileNotifier | None:
    """Return the notifier; None without a file, without permission, or on Windows."""
    suffixes = (WORKERS, RESULTS) if results else (WORKERS,)
    paths = [path for suffix in suffixes if (path := notifier_path(connection, suffix))]
    if not paths:
        return None
    for path in paths:
        with contextlib.suppress(OSError):  # a file of another user can still be watched
            path.touch()
    with contextlib.suppress(OSError):
        return FileNotifier(*paths)
    return None
