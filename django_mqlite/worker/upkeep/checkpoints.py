"""Copy new commits from SQLite's WAL into the database file.

SQLite itself does so only after 1,000 pages, or when the last connection closes. A worker keeps its
connections open, so on a quiet site the file would be days behind.
"""

import time
from contextlib import closing, suppress
from pathlib import Path

from django.db import Error, connections

from ...queue.upkeep.storage import has_litestream
from ...sqlite3 import checkpoints as safe
from ...sqlite3.project import wal_databases
from ...store import for_connection
from ...transactions.notifier import database_path, sidecar

INTERVAL = 2.0
"""Seconds between two checks for new commits."""


class Checkpoints:
    """Make a checkpoint after any commit, except this worker's own heartbeats and sweeps.

    That covers the queue's database, and the project's other databases in WAL mode.
    """

    def __init__(self, using: str) -> None:
        self._using = using
        paths = wal_databases()
        if own := database_path(using):
            paths = {alias: path for alias, path in paths.items() if path != own} | {using: own}
        self._wals = {alias: sidecar(path, "-wal") for alias, path in paths.items()}
        self._copied: dict[str, int] = {}
        self._check_at = time.monotonic() + INTERVAL

    def record_write(self) -> None:
        """Note a commit of this connection, which does not change its `data_version`."""
        self._copied.pop(self._using, None)

    def poll(self) -> None:
        """Make the checkpoints that are due, and repeat those that a reader has cut short."""
        if (now := time.monotonic()) < self._check_at:
            return
        self._check_at = now + INTERVAL
        for alias, wal in self._wals.items():
            with suppress(Error, OSError):  # there is no WAL, or the next write reports the error
                version = self._version_of(alias, wal)
                if version != self._copied.get(alias) and checkpoint(alias):
                    self._copied[alias] = version

    def _version_of(self, alias: str, wal: Path) -> int:
        """Return a number that a commit changes, without keeping another database open."""
        if alias != self._using:
            return wal.stat().st_mtime_ns
        with (connection := connections[alias]).wrap_database_errors:
            return for_connection(connection).storage.data_version()


def checkpoint(using: str) -> bool:
    """Make a passive checkpoint, which blocks nobody; return whether nothing is left to do."""
    if has_litestream(using):
        return True
    copier, reader = connections.create_connection(using), connections.create_connection(using)
    with closing(copier), closing(reader), copier.wrap_database_errors:
        copier.ensure_connection()  # raises if the WAL has been removed
        is_wal = safe.pragma(copier.connection, "main.journal_mode") == ("wal",)
        if not is_wal or safe.pragma(copier.connection, "wal_autocheckpoint") == (0,):
            return True
        reader.ensure_connection()
        return safe.checkpoint(copier.connection, reader.connection)
