"""Database files for processes that a test starts, and those processes.

Tests open such a file only with SQLite while a process uses it: closing any other descriptor would
drop the locks of the process.
"""

import os
import sqlite3
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import django
from django.db import connection as default_connection

from tests.support.forks import start_module
from tests.support.machines import MACHINE
from tests.support.schema import GOLDEN
from tests.support.waiting import PATIENCE


def create_database(path: Path, **queues: str) -> Path:
    """Create a file with the golden schema and these queues, each with its ordering mode."""
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute("PRAGMA journal_mode=WAL")
        connection.executescript(GOLDEN.read_text(encoding="utf-8"))
        connection.executemany(
            "INSERT INTO mqlite_queues"
            " (name, ordering_mode, max_delivery_count, created_at, updated_at)"
            " VALUES (?, ?, 1000000, 0, 0)",
            queues.items(),
        )
    return path


def rows(path: Path, sql: str) -> list[tuple]:
    with closing(sqlite3.connect(path)) as connection:
        return connection.execute(sql).fetchall()


def set_up_django() -> None:
    """Set Django up in a process of running(), which may wait long for SQLite's write lock."""
    django.setup()
    if default_connection.vendor == "sqlite":
        default_connection.settings_dict["OPTIONS"]["timeout"] = PATIENCE


@contextmanager
def running(
    module: str, database: Path | str, *arguments: object, machine: str | None = None
) -> Iterator[subprocess.Popen[str]]:
    """Run the module on the database in a process, which is killed at the end of the block.

    The database is the path of a SQLite file, or the name of a database of the tests' server. With
    a `machine`, the module can act as if it ran there: see tests/support/machines.py.
    """
    variables = {} if machine is None else {MACHINE: machine}
    with start_module(
        module,
        *map(str, arguments),
        env=os.environ
        | {"MQLITE_TEST_DATABASE": str(database), "DJANGO_SETTINGS_MODULE": "tests.settings"}
        | {"MQLITE_TEST_CORE_ONLY": "1"}  # the database has only the core's tables
        | variables,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        try:
            yield process
        finally:
            process.kill()
