"""Watchdogs for a worker's parent process, its database files, and orphans."""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Event, Thread

from django.db import Error, connections

from ...sqlite3.open_files import Identity, identity
from ...sqlite3.paths import absolute_name
from ...store import for_connection
from ...transactions.notifier import database_path, sidecar
from ...utils.platforms import system
from ..brief_logger import logger
from ..shutdown import Shutdown
from ..subprocesses import started_processes

CHECK_INTERVAL = 1.0
"""Seconds between two checks."""

SIDECARS = ("-wal", "-shm")


@contextmanager
def watched(using: str, shutdown: Shutdown, *, parent_may_end: bool = False) -> Iterator[None]:
    """Exit the process if one of the database files is replaced, or if its parent has ended.

    It exits immediately in the first case: SQLite keeps using the files it has open, so writes
    after that would be lost although they were acknowledged. It shuts down in the second, because
    its shell can no longer stop it. A separate thread checks, because the others may be waiting
    for a lock.
    """
    make_names_absolute()
    path = database_path(using)
    files = DatabaseFiles(using, path) if path and system.CAN_REPLACE_OPEN_FILES else None
    is_orphan = (lambda: False) if parent_may_end else system.watch_parent()
    finished = Event()
    arguments = (files, is_orphan, finished, shutdown)
    thread = Thread(target=_watch, args=arguments, name="mqlite-watchdog", daemon=True)
    thread.start()
    try:
        yield
    finally:
        finished.set()
        thread.join()


def make_names_absolute() -> None:
    """Make database names absolute: a handler may change the directory before a thread connects."""
    for connection in connections.all():
        if connection.vendor == "sqlite":
            settings = connection.settings_dict  # shared by all threads
            settings["NAME"] = absolute_name(str(settings["NAME"]))


def _watch(
    files: DatabaseFiles | None,
    is_orphan: Callable[[], bool],
    finished: Event,
    shutdown: Shutdown,
) -> None:
    orphans = Orphans() if os.getpid() == 1 else None
    while not finished.wait(CHECK_INTERVAL):
        if orphans is not None:
            orphans.collect()
        if is_orphan() and not shutdown.requested:
            logger.warning(
                "the process that started this one has ended, so this one is shutting down; use "
                "nohup, setsid or a process manager for a worker that outlives it"
            )
            shutdown.request()
        if files is not None and (gone := files.gone()):
            logger.error(
                "%s was replaced or removed, so recent commits may be lost; this process is "
                "exiting, so that it can be restarted on the current files. While a process uses "
                "a database, nothing but SQLite may open, move or remove its files",
                gone,
            )
            # Without closing, or SQLite would write the removed WAL into the new file.
            shutdown.exit_now(1)


class DatabaseFiles:
    """The database file and its -wal and -shm files, as they were when they were opened.

    They are checked by stat() and never opened, because closing one would drop SQLite's locks.
    """

    def __init__(self, using: str, path: Path) -> None:
        with suppress(Error):  # the worker's own queries report it
            store = for_connection(connections[using])
            store.storage.facts()  # the first read creates the files
        files = [path, *(sidecar(path, suffix) for suffix in SIDECARS)]
        self._seen: dict[Path, Identity | None] = dict.fromkeys(files)
        self.gone()

    def gone(self) -> Path | None:
        """Return the first file that was replaced or removed. A missing file may still appear."""
        for path, original in self._seen.items():
            current = identity(path)
            if original is None:
                self._seen[path] = current
            elif current != original:
                return path
        return None


class Orphans:
    """The children of the main thread, which inherits orphans, except the known subprocesses.

    The first process of a container has to wait for orphans, or they would stay zombies. Waiting
    for its own subprocesses would take their exit codes away from the code that has started them.
    """

    def __init__(self) -> None:
        self._earlier = _main_thread_children()
        self._seen: set[int] = set()

    def collect(self) -> None:
        """Wait for the orphans that had ended at the last call, when nobody else has done so."""
        ended = set()
        for pid in _main_thread_children() - self._earlier:
            with suppress(ChildProcessError):
                if pid in self._seen and pid not in started_processes:
                    os.waitpid(pid, os.WNOHANG)
                elif os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT):
                    ended.add(pid)
        self._seen = ended


def _main_thread_children() -> set[int]:
    try:
        return set(map(int, Path("/proc/1/task/1/children").read_bytes().split()))
    except OSError:
        return set()
