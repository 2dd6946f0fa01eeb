"""Database files whose WAL cannot be shared: on a network file system, or mounted alone.

Machines do not share the memory that indexes a WAL, and each container that mounts a file without
its directory has its own -wal file. In WAL mode, both overwrite each other's commits.
Without it, only a crash harms a mounted file: the rollback journal is also each container's own.
"""

import os
import time
from contextlib import closing, suppress
from functools import cache, lru_cache
from pathlib import Path
from random import uniform
from typing import Any

from ..utils.foreign_code import get_logger
from ..utils.platforms import system
from .driver import Database, PlainConnection

logger = get_logger("django_mqlite")

MOUNTED = int.from_bytes(b"mqlm")
"""The application id of such a file. It keeps the host or the file server out of WAL mode too."""

MOUNT_THE_DIRECTORY = (
    "Stop all processes, move the file into a directory of its own, mount that directory, and "
    "change NAME. With the package's engine, also set OPTIONS['journal_mode'] to 'WAL'."
)


MOVE_THE_FILE = (
    "Move the file to a local disk and run every process that uses it on that machine, or use "
    "PostgreSQL. With Docker Desktop, use a named volume instead of a directory of the host."
)

NETWORK_FILE_SYSTEMS = frozenset(
    {
        "9p", "acfs", "afpfs", "afs", "beegfs", "ceph", "cifs", "coda", "davfs", "fakeowner",
        "fuse.ceph", "fuse.cephfs", "fuse.davfs2", "fuse.glusterfs", "fuse.grpcfuse",
        "fuse.rclone", "fuse.s3fs", "fuse.sshfs", "gfs2", "glusterfs", "gpfs", "lustre", "ncpfs",
        "nfs", "nfs3", "nfs4", "ocfs2", "prl_fs", "smb", "smb2", "smb3", "smbfs", "vboxsf",
        "virtiofs", "vmhgfs", "webdav",
    }
)  # fmt: skip
"""File systems on other machines, or shared with the host of a virtual machine.

Any other type counts as local.
"""


@lru_cache(maxsize=64)
def network_file_system(directory: Path) -> str | None:
    """Return the type of the resolved directory's file system, unless it is local."""
    with suppress(OSError):  # a sandbox may hide the list
        if (kind := system.file_system_of(directory)) in NETWORK_FILE_SYSTEMS:
            return kind
    return None


def cannot_share_wal(path: Path) -> bool:
    """Return whether other users of the resolved file may not see its WAL."""
    return system.is_mount_point(path) or network_file_system(path.parent) is not None


def was_mounted(connection: Any) -> bool:
    """Return whether `leave_wal_mode()` has marked the file of the driver's connection."""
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
    """Move the WAL's commits into the file, unless another process is using the same WAL.

    Raises OperationalError if the file stays locked by a process that has another WAL, or none.
    """
    deadline = time.monotonic() + timeout
    while os.access(path, os.W_OK):
        try:
            with closing(PlainConnection(path, timeout=0)) as connection:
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
                raise Database.OperationalError(_describe_lock(path)) from error
            time.sleep(uniform(0.001, 0.005))
        else:
            return


def _describe_lock(path: Path) -> str:
    is_alone = system.is_mount_point(path)
    place = "mounted without its directory" if is_alone else "on a network file system"
    return (
        f"database is locked: {path} is {place}, and another program is writing to it or has it "
        f"open in WAL mode. {MOUNT_THE_DIRECTORY if is_alone else MOVE_THE_FILE}"
    )
