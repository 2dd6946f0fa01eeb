"""An audit hook that keeps the project's code from opening a database that is in use in WAL mode.

A copy of such a file lacks the commits in the WAL. Closing the file also drops all of the process's
locks on it, so the next program that closes its connection deletes the WAL. A second SQLite library
in the process has the same effect.
"""

import gc
import os
import sys
from functools import cache
from pathlib import Path
from sqlite3 import dbapi2 as bundled
from threading import Lock
from typing import Any

from ..exceptions import DatabaseInUse
from ..utils.foreign_code import get_logger
from ..utils.imports import resolve_imports
from .driver import Database
from .open_files import files_in_use, identity
from .paths import file_of
from .restores import (
    WITHOUT_WAL,
    describe_stale_wal,
    has_stale_wal,
    refuse_stale_wal,
    run_in_other_process,
)
from .spares import close_spares, has_spare_in

logger = get_logger("django_mqlite")

PROGRAMS = ("os.exec", "os.posix_spawn", "os.spawn", "os.system", "subprocess.Popen")
"""These start a program, which may be `cp`, without the hooks of a fork."""

LISTINGS = ("os.listdir", "os.scandir")
"""A copy of a directory must not list the WAL that closing a spare then deletes."""

EVENTS = frozenset({"open", "os.remove", "os.rename", "sqlite3.connect", *PROGRAMS, *LISTINGS})

RECOVER = (
    "import sqlite3, sys; db = sqlite3.connect(sys.argv[1]); "
    "db.execute('PRAGMA schema_version').fetchall(); db.close()"
)
"""If a killed process has left a WAL, this moves its commits into the file and deletes it."""

USED_BY_HOOK = (
    __name__,
    *(f"django_mqlite.sqlite3.{name}" for name in ("open_files", "paths", "restores", "spares")),
    "django_mqlite.utils.spares",
)
"""An import in these modules would open a file, and so call the hook from within the hook."""

_configured: dict[str, set[Path]] = {}
"""The real paths of the project's databases, by file name."""

_is_logging = Lock()


@cache
def protect_open_databases() -> None:
    """Install the hook, which stays until the process ends."""
    resolve_imports(*USED_BY_HOOK)
    sys.addaudithook(_audit)


def protect(path: Path) -> None:
    """Also protect this database while only other processes are using it."""
    real = path.resolve()
    for name in (path.name, real.name):
        _configured.setdefault(name, set()).add(real)
    protect_open_databases()


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event in EVENTS:  # Python calls the hook even for id(), so other events must be cheap
        try:
            if event in PROGRAMS or (event in LISTINGS and has_spare_in(arguments[0] or ".")):
                close_spares()
            else:
                _check(event, arguments)
        except DatabaseInUse as error:
            _log_refusal(error)
            raise


def _log_refusal(error: DatabaseInUse) -> None:
    """Log the error, because a backup script may skip any file that raises PermissionError."""
    if _is_logging.acquire(blocking=False):  # a log handler may be refused too
        try:
            logger.error("access was refused: %s", error)
        finally:
            _is_logging.release()


def _check(event: str, arguments: tuple[Any, ...]) -> None:
    match event, [os.fsdecode(a) if isinstance(a, bytes | os.PathLike) else a for a in arguments]:
        case "open", [str(name), _, int(flags)]:
            _check_own_connections(name)
            _check_wal(name, changes_file=bool(flags & (os.O_WRONLY | os.O_RDWR)))
        case "os.rename", [str(source), str(target), -1, -1]:  # -1: no `dir_fd`
            for name in (source, target):
                _check_own_connections(name)
                _check_wal(name, changes_file=True)
        case "os.remove", [str(name), -1]:
            if _is_open(name):
                close_spares()
            _check_wal(name, changes_file=True)
        case "sqlite3.connect", [str(name)]:
            _check_connect(name)
            if WITHOUT_WAL not in name and (path := file_of(name)):  # for any other engine
                refuse_stale_wal(_protected_file(str(path)), bundled)


def _check_connect(name: str) -> None:
    """Refuse Python's sqlite3 beside pysqlite3, which raises no audit events itself."""
    if _is_open_in_pysqlite3(name):
        close_spares()
    if _is_open_in_pysqlite3(name):
        raise DatabaseInUse(
            f"Python's sqlite3 cannot open {file_of(name)}: this process has it open with "
            "pysqlite3, and two SQLite libraries in one process lose commits. For a backup, run "
            "`manage.py mqlite backup PATH`. Otherwise, replace every sqlite3.connect() with "
            "django.db.connection.Database.connect()."
        )


def _is_open_in_pysqlite3(name: str) -> bool:
    others = [files for files in files_in_use() if files.driver is not bundled]
    path = file_of(name) if others else None
    return path is not None and any(identity(path) in files for files in others)


def _check_own_connections(name: str) -> None:
    if not _is_open(name):
        return
    close_spares()
    if _is_open(name):
        gc.collect()  # on Django's engine, this closes the connections of threads that have ended
    if _is_open(name):
        raise _in_use(name)


def _is_open(name: str) -> bool:
    in_use = files_in_use()
    file = identity(name) if in_use else None
    return any(file in files for files in in_use)


def _check_wal(name: str, *, changes_file: bool) -> None:
    """Refuse to read a file that lacks commits, and to change one that any process has open."""
    if (path := _protected_file(name)) is None:
        return
    if has_stale_wal(path, Database):
        raise DatabaseInUse(describe_stale_wal(path))
    harmful_size = 0 if changes_file else 1
    if _wal_size(path) >= harmful_size and path.exists():
        # In another process, because only there does SQLite see all of this one's locks.
        run_in_other_process(RECOVER, path)
    if _wal_size(path) >= harmful_size:
        raise _in_use(name)


def _protected_file(name: str) -> Path | None:
    """Return the real path of the file if it is one of the project's databases."""
    databases = _configured.get(os.path.basename(name))  # noqa: PTH119 - a Path is slow
    if not databases:
        return None
    if (path := Path(name)) not in databases:
        path = path.resolve()
    return path if path in databases else None


def _wal_size(path: Path) -> int:
    try:
        return Path(f"{path}-wal").stat().st_size
    except OSError:
        return -1


def _in_use(name: str) -> DatabaseInUse:
    return DatabaseInUse(
        f"{name} belongs to a SQLite database that is in use in WAL mode, so handling it as a "
        "plain file would lose commits. For a backup, run `manage.py mqlite backup PATH`. To "
        "replace or delete the database, first close the connections of all processes, and then "
        "delete any -wal file that remains."
    )
