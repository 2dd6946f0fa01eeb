"""Recognize a backup that was copied over a database whose WAL is still there.

SQLite applies any WAL to the file beside it, which silently corrupts another file. It writes WAL
mode into the header before it creates a WAL, so a file in another mode never has one of its own.
Backups are therefore not in WAL mode.

SQLite does not report what the header says, and reading it here would drop this process's locks.
So another process reads it, but only if the file has a backup's mark, which SQLite does report.
"""

import shutil
import subprocess
import sys
from contextlib import closing, suppress
from os import stat  # a project's tests may patch os.stat
from pathlib import Path
from typing import Any

from .driver import Database, PlainConnection
from .open_files import files_in_use
from .paths import uri_of

BACKUP = int.from_bytes(b"mqlb")
"""The mark: a backup's `schema_version`. That is a counter whose value means nothing to SQLite."""

WITHOUT_WAL = "mode=ro&immutable=1"
"""With these parameters, SQLite takes no locks and reads only the main file."""

CHECK_HEADER = f"""
import sqlite3, sys
with open(sys.argv[1], "rb") as file:
    if file.read(20)[19] != 2:
        print("not in WAL mode")
        sys.exit()
db = sqlite3.connect(sys.argv[1], timeout=0.1, isolation_level=None)
db.execute("PRAGMA wal_autocheckpoint = 0")
db.execute("BEGIN IMMEDIATE")
if db.execute("PRAGMA schema_version").fetchall() == [({BACKUP},)]:
    db.execute("PRAGMA schema_version = {BACKUP + 1}")
db.execute("COMMIT")
db.close()
"""
"""A file in WAL mode was restored correctly. It loses the mark, so that nobody checks it again."""

type Stamp = tuple[int, int, int, int]

_checked: dict[Path, Stamp | None] = {}
"""The state in which each file was last found to have its own WAL."""


def mark_as_backup(copy: Any) -> None:
    """Prepare the copy, a connection of the driver, for `has_stale_wal()`."""
    copy.execute("PRAGMA journal_mode = DELETE").fetchall()
    copy.execute(f"PRAGMA schema_version = {BACKUP}")


def refuse_stale_wal(path: Path | None, driver: Any) -> None:
    """Raise the driver's OperationalError if opening the resolved file would corrupt it."""
    if path and has_stale_wal(path, driver):
        raise driver.OperationalError(describe_stale_wal(path))


def has_stale_wal(path: Path, driver: Any) -> bool:
    """Return whether the resolved file is a backup with the WAL of another database beside it."""
    wal = _stamp(f"{path}-wal")
    if wal is None or (stamp := _stamp(path)) == _checked.get(path):
        return False
    if any(files.path == path for files in files_in_use()):  # checked before they were opened
        return False
    if _has_mark(path, driver) and run_in_other_process(CHECK_HEADER, path):
        return _stamp(f"{path}-wal") == wal  # otherwise a program has just left WAL mode
    _checked[path] = stamp
    return False


def describe_stale_wal(path: Path) -> str:
    """Return the error for a file that `has_stale_wal()`."""
    return (
        f"{path} is a restored backup, but {path.name}-wal belongs to the database that it has "
        f"replaced, and would corrupt it. Stop all processes, and delete {path}-wal. If another "
        "program has opened the database since the restore, also copy the backup again"
    )


def run_in_other_process(code: str, path: Path) -> bytes:
    """Run Python code with the path as its argument, and return what it prints."""
    # Under uWSGI, sys.executable is the server.
    python = shutil.which("python3", path=Path(sys.base_exec_prefix, "bin")) or sys.executable
    with suppress(OSError, subprocess.TimeoutExpired):
        command = [python, "-I", "-S", "-c", code, str(path)]
        return subprocess.run(command, capture_output=True, timeout=60, check=False).stdout  # noqa: S603
    return b""


def _stamp(path: Path | str) -> Stamp | None:
    """Return facts that any write changes; None if the file is missing or empty."""
    try:
        facts = stat(path)  # noqa: PTH116 - a Path would triple the time
    except OSError, ValueError:
        return None
    stamp = facts.st_ino, facts.st_size, facts.st_mtime_ns, facts.st_ctime_ns
    return stamp if facts.st_size else None


def _has_mark(path: Path, driver: Any) -> bool:
    """Use the caller's library, which keeps its descriptor open while it has locks on the file."""
    connect = PlainConnection if driver is Database else driver.Connection
    # An error means a checkpoint in progress, or a file that the caller cannot open either.
    with suppress(driver.Error), closing(connect(uri_of(path, WITHOUT_WAL), uri=True)) as file:
        return bool(file.execute("PRAGMA schema_version").fetchall() == [(BACKUP,)])
    return False
