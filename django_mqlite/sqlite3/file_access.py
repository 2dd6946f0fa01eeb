"""An audit hook that keeps the project's code from opening a database that is in use in WAL mode.

A copy of such a file lacks the commits in the WAL. Closing the file also drops all of the process's
locks on it, so the next program that closes its connection deletes the WAL. A second SQLite library
in the process has the same effect.
"""

import os
import sys
from contextlib import closing, suppress
from functools import cache
from pathlib import Path
from sqlite3 import dbapi2 as bundled
from typing import Any

from ..exceptions import DatabaseInUse
from .open_files import files_in_use, has_commits_in_wal, identity
from .paths import file_of

EVENTS = frozenset({"open", "os.rename", "sqlite3.connect"})

_configured: dict[str, dict[Path, Any]] = {}
"""The real paths of the project's databases with their sqlite3 modules, by file name."""


@cache
def protect_open_databases() -> None:
    """Install the hook, which stays until the process ends."""
    sys.addaudithook(_audit)


def protect(path: Path, driver: Any) -> None:
    """Also protect this database while only other processes are using it."""
    real = path.resolve()
    for name in (path.name, real.name):
        _configured.setdefault(name, {})[real] = driver
    protect_open_databases()


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event in EVENTS:  # Python calls the hook even for id(), so other events must be cheap
        check = _check_connect if event == "sqlite3.connect" else _check_open
        for name in arguments[: 2 if event == "os.rename" else 1]:
            if isinstance(name, str | bytes | os.PathLike):
                check(os.fsdecode(name))


def _check_connect(name: str) -> None:
    """Refuse Python's sqlite3 beside pysqlite3, which raises no audit events itself."""
    others = [files for files in files_in_use() if files.driver is not bundled]
    if others and (path := file_of(name)) and any(identity(path) in files for files in others):
        raise DatabaseInUse(
            f"Python's sqlite3 cannot open {path}: this process has it open with pysqlite3, and "
            "two SQLite libraries in one process lose commits. For a backup, run `manage.py mqlite "
            "backup PATH`. Otherwise, replace sqlite3.connect() with "
            "django.db.connection.Database.connect()."
        )


def _check_open(name: str) -> None:
    if _is_open_here(name) or _is_open_elsewhere(name):
        raise DatabaseInUse(
            f"{name} belongs to a SQLite database that is in use in WAL mode, so reading, writing "
            "or moving it as a file would lose commits. For a backup, run `manage.py mqlite backup "
            "PATH`. Otherwise, first close every connection, including those of other processes."
        )


def _is_open_here(name: str) -> bool:
    in_use = files_in_use()
    file = identity(name) if in_use else None
    return any(file in files for files in in_use)


def _is_open_elsewhere(name: str) -> bool:
    databases = _configured.get(os.path.basename(name))  # noqa: PTH119 - a Path is slow
    if not databases or (path := Path(name).resolve()) not in databases:
        return False
    if has_commits_in_wal(path) and path.exists():
        # A killed process may have left the WAL. If so, closing moves its commits into the file.
        driver = databases[path]
        with suppress(driver.Error), closing(driver.connect(path)) as connection:
            connection.execute("PRAGMA schema_version").fetchall()
    return has_commits_in_wal(path)
