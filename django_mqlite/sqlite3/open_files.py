"""The files that this process's connections have open, which must stay in place.

In WAL mode, SQLite does not notice that a file was deleted or replaced. It keeps committing to the
one that it has open, which no other process can read.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from os import fsdecode, fsencode, getpid, stat  # a project's tests may patch os.stat
from pathlib import Path
from typing import Any
from weakref import ReferenceType, ref

from ..utils.platforms import system
from .paths import SUFFIXES

type Identity = tuple[int, int]

NOT_WRITTEN = "Recent commits may be lost, and this connection can no longer write"
MAY_BE_LOST = "This connection's last commit may be lost"
NOT_OPENED = "No connection can be opened until the process's others are closed"

_in_use: set[ReferenceType[OpenFiles]] = set()
"""Not a WeakSet, whose iteration fails if another thread adds to it."""


def identity(path: Any) -> Identity | None:
    """Return a file's device and inode, without opening it; None if they are not available."""
    try:
        facts = stat(path)  # noqa: PTH116 - a Path would triple the time
    except OSError, ValueError:
        return None
    return (facts.st_dev, facts.st_ino) if facts.st_ino else None


def files_in_use() -> list[OpenFiles]:
    """Return the files of each connection that is in WAL mode."""
    return [files for reference in _in_use.copy() if (files := reference())]


class OpenFiles:
    """The database, -wal and -shm files of one connection."""

    def __init__(self, path: Path | None, driver: Any) -> None:
        """Watch nothing until `record()`. `driver` is the connection's sqlite3 module."""
        self.path = path and path.resolve()
        self.driver = driver
        self.is_wal = False
        self._pid = getpid()
        self._identities: dict[bytes, Identity | None] = {}
        """By file name, which is encoded once instead of by each check."""

    def __contains__(self, file: Identity | None) -> bool:
        return file is not None and file in self._identities.values()

    def record(self, connection: Any) -> None:
        """Note the files of a connection that is new, or has changed its journal mode."""
        if self.path is None:
            return
        connection.execute("PRAGMA schema_version").fetchall()  # the first read creates the files
        self.is_wal = connection.execute("PRAGMA main.journal_mode").fetchall()[0][0] == "wal"
        if self.is_wal:
            names = [fsencode(f"{self.path}{suffix}") for suffix in SUFFIXES]
            self._identities = {name: identity(name) for name in names}
            _in_use.add(ref(self, _in_use.discard))

    @contextmanager
    def changing(self, connection: Any) -> Iterator[None]:
        """Let the block change the connection's journal mode, and with it the files."""
        self.check()
        self.forget()
        try:
            yield
        finally:
            self.record(connection)

    def forget(self) -> None:
        """Stop watching. Call this before closing, because the last connection deletes the WAL."""
        self._identities = {}
        _in_use.discard(ref(self))

    def check(self, consequence: str = NOT_WRITTEN) -> None:
        """Raise the driver's OperationalError if a file has changed."""
        recorded = self._identities
        for name, original in recorded.items() if system.CAN_REPLACE_OPEN_FILES else ():
            if identity(name) != original and self._identities is recorded:  # not closed meanwhile
                raise self.driver.OperationalError(
                    f"{fsdecode(name)} was replaced or removed while the database was open. "
                    f"{consequence}; restart the process. Use `manage.py mqlite backup` for "
                    "backups, and stop all processes before a restore."
                )

    def are_usable(self) -> bool:
        """Return whether the files are unchanged, and were opened by this process.

        A fork inherits no locks, so the parent would delete the WAL when it closes its connection.
        """
        if self._identities and self._pid != getpid():
            return False
        try:
            self.check()
        except self.driver.Error:
            return False
        return True

    def check_other_connections(self) -> None:
        """Raise if a new connection would mix old and new files, which corrupts the database.

        SQLite gives all connections of a process the -shm file that the first one has opened.
        """
        other = next((files for files in files_in_use() if files.path == self.path), None)
        if other and any(identity(f"{self.path}{suffix}") in other for suffix in SUFFIXES):
            other.check(NOT_OPENED)
