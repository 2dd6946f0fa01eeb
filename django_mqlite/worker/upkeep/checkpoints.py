"""Copy new commits from SQLite's WAL into the database file.

SQLite itself does so only after 1,000 pages, or when the last connection closes. A worker keeps its
connection open, so on a quiet site the file would be days behind.
"""

import math
import time
from contextlib import closing, suppress
from typing import Any

from django.db import Error, connections

from ...store import for_connection
from ...transactions.notifier import database_path

INTERVAL = 2.0
"""Seconds between two checks for new commits."""


class Checkpoints:
    """Make a checkpoint after any commit, except this worker's own heartbeats and sweeps."""

    def __init__(self, using: str) -> None:
        self._using = using
        self._check_at = time.monotonic() + INTERVAL if database_path(using) else math.inf
        self._version: int | None = None
        self._due_at, self._retry_in = math.inf, INTERVAL

    def record_write(self) -> None:
        """Note a commit of this connection, which does not change its `data_version`."""
        self._version = None

    def poll(self) -> None:
        """Make a checkpoint if one is due. A reader can delay it, so it is retried with backoff."""
        if (now := time.monotonic()) < self._check_at:
            return
        self._check_at = now + INTERVAL
        connection = connections[self._using]
        with suppress(Error), connection.wrap_database_errors:  # the next write reports it
            known, self._version = self._version, for_connection(connection).storage.data_version()
            if self._version != known:
                self._due_at, self._retry_in = now, INTERVAL
            if now >= self._due_at:
                self._due_at, self._retry_in = now + self._retry_in, self._retry_in * 2
                if checkpoint(self._using):
                    self._due_at = math.inf


def checkpoint(using: str) -> bool:
    """Make a passive checkpoint, which blocks nobody; return whether nothing is left to copy.

    The WAL-reset bug needs a writer that restarts the WAL while a checkpoint begins. An open read
    transaction rules that out: if it uses the WAL, no writer can restart it, and if it uses only
    the file, the checkpoint changes nothing.
    """
    driver = connections[using].connection
    is_wal = _pragma(driver, "journal_mode") == ("wal",)
    if not is_wal or _pragma(driver, "wal_autocheckpoint") == (0,):  # the project makes its own
        return True
    with closing(connections.create_connection(using)) as reader:
        reader.ensure_connection()  # raises if the WAL has been removed
        reader.connection.execute("BEGIN")
        _pragma(reader.connection, "schema_version")
        is_busy, frames, copied = _pragma(driver, "wal_checkpoint(PASSIVE)")
    return not is_busy and frames == copied


def _pragma(driver: Any, name: str) -> tuple[Any, ...]:
    return tuple(driver.execute(f"PRAGMA main.{name}").fetchall()[0])
