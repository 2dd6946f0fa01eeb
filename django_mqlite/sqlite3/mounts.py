"""Database files that are mounted into a container without their directory.

Each such container has its own -wal file, so in WAL mode they overwrite each other's commits.
"""

import os
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import cache
from pathlib import Path
from random import uniform
from typing import Any
from weakref import proxy

from ..utils.foreign_code import get_logger
from .driver import Database
from .open_files import NOT_WRITTEN, OpenFiles, has_commits_in_wal

logger = get_logger("django_mqlite")

MOUNT_THE_DIRECTORY = (
    "Stop all processes, move the file into a directory of its own, and mount that directory."
)


def describe_mount(path: Path, *, is_wal: bool) -> str:
    """Return what the mount means for a database in this journal mode."""
    return f"{path} is mounted without its directory, " + (
        "and is in WAL mode: commits are lost if anything outside this container uses it, or if "
        "the container is replaced after a crash."
        if is_wal
        else "so it cannot use WAL mode: readers and the writer block each other."
    )


@cache
def warn_of_mount(path: Path, *, is_wal: bool) -> None:
    """Log once for each process, because web servers run no system checks."""
    logger.warning("%s %s", describe_mount(path, is_wal=is_wal), MOUNT_THE_DIRECTORY)


def leave_wal_mode(path: Path, timeout: float) -> None:
    """Move the WAL's commits into the file, unless another process in this container uses the WAL.

    Raises OperationalError if the file stays locked from outside the container.
    """
    deadline = time.monotonic() + timeout
    while os.access(path, os.W_OK):
        try:
            with closing(Database.connect(path, timeout=0)) as connection:
                # With this mode, SQLite creates no WAL unless it has the only connection.
                connection.execute("PRAGMA locking_mode = EXCLUSIVE").fetchall()
                connection.execute("PRAGMA journal_mode = DELETE").fetchall()
        except Database.OperationalError as error:
            if "database is locked" not in str(error):
                raise
            if has_commits_in_wal(path) and Path(f"{path}-shm").exists():
                return
            if time.monotonic() >= deadline:
                raise Database.OperationalError(
                    f"database is locked: {path} is mounted without its directory, and another "
                    f"program is writing to it or has it open in WAL mode. {MOUNT_THE_DIRECTORY}"
                ) from error
            time.sleep(uniform(0.001, 0.005))
        else:
            return


class MountedFile(OpenFiles):
    """The files of a connection that must not follow a program on the host into WAL mode."""

    path: Path
    _connection: Any = None

    def record(self, connection: Any) -> None:
        super().record(connection)
        shares_wal = self.is_wal and has_commits_in_wal(self.path)
        self._connection = None if shares_wal else proxy(connection)

    @contextmanager
    def changing(self, connection: Any) -> Iterator[None]:
        """Let the project choose WAL mode itself. A commit shows that to its other processes."""
        with super().changing(connection):
            self._connection = None
            yield
            is_wal = connection.execute("PRAGMA journal_mode").fetchall() == [("wal",)]
            if is_wal and not has_commits_in_wal(self.path):
                ((version,),) = connection.execute("PRAGMA user_version").fetchall()
                connection.execute(f"PRAGMA user_version = {version}")

    def check(self, consequence: str = NOT_WRITTEN) -> None:
        super().check(consequence)
        if self._connection is not None and self._has_entered_wal_mode():
            raise Database.OperationalError(
                f"A program outside this container has put the mounted file {self.path} into WAL "
                f"mode. {consequence}. {MOUNT_THE_DIRECTORY}"
            )

    def _has_entered_wal_mode(self) -> bool:
        cursor = self._connection.cursor(Database.Cursor)
        with suppress(Database.OperationalError):  # the file is locked, so it is not in WAL mode
            if not self._connection.in_transaction:
                cursor.execute("PRAGMA schema_version").fetchall()  # only a read updates the mode
            return bool(cursor.execute("PRAGMA journal_mode").fetchall() == [("wal",)])
        return False
