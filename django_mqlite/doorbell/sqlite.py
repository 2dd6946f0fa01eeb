"""The doorbell of a SQLite database: a file beside it, touched after each commit.

Never the database file itself: closing any descriptor of it would drop the process's locks. The
doorbell exists only if a process that waits has created it.
"""

import contextlib
import ctypes
import os
import select
import sys
from functools import lru_cache
from pathlib import Path
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper

from ..sqlite3.paths import file_of

SLOW_POLL = 0.25
FAST_POLL = 0.02
"""Seconds between two queries for commits that were not noticed: with and without a doorbell."""


def database_path(connection: BaseDatabaseWrapper) -> Path | None:
    """Return the path of the database, or None if it is not a file."""
    return _path(str(connection.settings_dict["NAME"]))


# Cached, because parsing a path costs more than touching the doorbell, and because a relative path
# must keep its meaning when the process changes its directory.
_path = lru_cache(maxsize=16)(file_of)


def sidecar(path: Path, suffix: str) -> Path:
    """Return the path of a file beside the real database file, as SQLite names its own."""
    real = path.resolve()
    return real.with_name(f"{real.name}{suffix}")


def doorbell_path(connection: BaseDatabaseWrapper) -> Path | None:
    """Return the path of the database's doorbell, or None if the database is not a file."""
    return _beside(str(connection.settings_dict["NAME"]))


@lru_cache(maxsize=16)
def _beside(name: str) -> Path | None:
    path = _path(name)
    return None if path is None else sidecar(path, "-doorbell")


def ring(connection: BaseDatabaseWrapper) -> None:
    """Touch the doorbell, if there is one."""
    path = doorbell_path(connection)
    try:
        if path is not None:
            os.utime(path)
    except OSError:
        pass  # the file is missing or read-only; workers also poll


IN_ATTRIB = 0x4


class Inotify:
    """A file watch that becomes readable when the file's times change."""

    def __init__(self, path: Path) -> None:
        libc = ctypes.CDLL(None, use_errno=True)
        self._descriptor = int(libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))
        if self._descriptor < 0:
            raise OSError(ctypes.get_errno(), "inotify_init1")
        if libc.inotify_add_watch(self._descriptor, os.fsencode(path), IN_ATTRIB) < 0:
            self.close()
            raise OSError(ctypes.get_errno(), "inotify_add_watch", str(path))

    def fileno(self) -> int:
        """Return the descriptor, for selectors."""
        return self._descriptor

    def drain(self) -> None:
        """Discard pending events, so that the next change is noticed."""
        with contextlib.suppress(BlockingIOError):
            os.read(self._descriptor, 4096)

    def close(self) -> None:
        """Close the descriptor."""
        os.close(self._descriptor)


if sys.platform != "win32" and sys.platform != "linux":

    class Kqueue:
        """A file watch that becomes readable when the file's times change."""

        def __init__(self, path: Path) -> None:
            self._file = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
            try:
                self._queue = select.kqueue()
                self._queue.control([self._event()], 0, 0)
            except OSError:
                os.close(self._file)
                raise

        def _event(self) -> select.kevent:
            return select.kevent(
                self._file,
                filter=select.KQ_FILTER_VNODE,
                flags=select.KQ_EV_ADD | select.KQ_EV_CLEAR,
                fflags=select.KQ_NOTE_ATTRIB,
            )

        def fileno(self) -> int:
            """Return the descriptor of the kqueue, which selectors can wait for."""
            return self._queue.fileno()

        def drain(self) -> None:
            """Discard pending events, so that the next change is noticed."""
            self._queue.control(None, 16, 0)

        def close(self) -> None:
            """Close the descriptors."""
            self._queue.close()
            os.close(self._file)


Watch = Any
"""An Inotify or a Kqueue: the second is not defined on every system."""


def open_doorbell(connection: BaseDatabaseWrapper) -> Watch | None:
    """Return the doorbell; None without a file, without permission, or on Windows."""
    path = doorbell_path(connection)
    if path is None:
        return None
    with contextlib.suppress(OSError):  # a file of another user can still be watched
        path.touch()
    with contextlib.suppress(OSError):
        return _watch(path)
    return None


def _watch(path: Path) -> Watch | None:
    watch: Watch = None
    if sys.platform == "linux":
        watch = Inotify(path)
    elif sys.platform != "win32":
        watch = Kqueue(path)
    return watch
