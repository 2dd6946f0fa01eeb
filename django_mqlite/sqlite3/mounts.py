"""Database files that are mounted into a container without their directory.

Each such container has its own -wal file, so in WAL mode they overwrite each other's commits.
Without WAL mode, only a crash does harm: the rollback journal is also each container's own.
"""

import os
import time
from contextlib import closing
from functools import cache
from pathlib import Path
from random import uniform
from typing import Any

from ..utils.foreign_code import get_logger
from .driver import Database

logger = get_logger("django_mqlite")

MOUNTED = int.from_bytes(b"mqlm")
"""The application id of a file that was mounted. It keeps processes on the host out of WAL mode."""

MOUNT_THE_DIRECTORY = (
    "Stop all processes, move the file into a directory of its own, mount that directory, and "
    "change NAME. With the package's engine, also set OPTIONS['journal_mode'] to 'WAL'."
)


def was_mounted(connection: Any) -> bool:
    """Return whether a container has taken the file of the driver's connection out of WAL mode."""
    return _application_id(connection) == MOUNTED


def _application_id(connection: Any) -> int:
    return int(connection.execute("PRAGMA application_id").fetchall()[0][0])


def describe_mount(path: Path, *, is_wal: bool) -> str:
    """Return what the mount means for a database in this journal mode."""
    return f"{path} is mounted without its directory, " + (
        "and is in WAL mode: commits are lost if anything outside this container uses it, or if "
        "the container is replaced after a crash."
        if is_wal
        else "so a process that is killed during a commit can corrupt the database: other "
        "containers do not see its rollback journal. The file also cannot use WAL mode."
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
                if _application_id(connection) == 0:
                    connection.execute(f"PRAGMA application_id = {MOUNTED}")
        except Database.OperationalError as error:
            if "database is locked" not in str(error):
                raise
            if Path(f"{path}-wal").exists() and Path(f"{path}-shm").exists():
                return
            if time.monotonic() >= deadline:
                raise Database.OperationalError(
                    f"database is locked: {path} is mounted without its directory, and another "
                    f"program is writing to it or has it open in WAL mode. {MOUNT_THE_DIRECTORY}"
                ) from error
            time.sleep(uniform(0.001, 0.005))
        else:
            return
