"""The sqlite3 module that the engine uses: the newest installed one, its limits and its bugs."""

import sysconfig
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from functools import cache
from sqlite3 import dbapi2 as bundled
from threading import RLock
from typing import Any, NamedTuple

from django.db.backends.sqlite3 import base
from django.utils.dateparse import parse_date, parse_datetime, parse_time

from ..utils.platforms import system

IS_FREE_THREADED = bool(sysconfig.get_config_var("Py_GIL_DISABLED"))


class SQLiteInUse(NamedTuple):
    """The engine's driver module, `sqlite3` or `pysqlite3`, and its SQLite version."""

    module: str
    version: tuple[int, int, int]


def sqlite_in_use() -> SQLiteInUse:
    """Return the SQLite module and version that the engine uses in this process."""
    return SQLiteInUse(Database.__name__.partition(".")[0], Database.sqlite_version_info)


def _newest() -> Any:
    if IS_FREE_THREADED:  # importing pysqlite3 would turn the GIL on for the whole process
        return bundled
    try:
        from pysqlite3 import dbapi2 as installed  # noqa: PLC0415 - an extra
    except ImportError:
        return bundled
    return max(bundled, installed, key=lambda module: module.sqlite_version_info)


def _convert_like_django(module: Any) -> None:
    """Register Django's converters and adapters with another sqlite3 module."""
    module.register_converter("bool", b"1".__eq__)
    module.register_converter("date", base.decoder(parse_date))
    module.register_converter("time", base.decoder(parse_time))
    module.register_converter("datetime", base.decoder(parse_datetime))
    module.register_converter("timestamp", base.decoder(parse_datetime))
    module.register_adapter(Decimal, str)
    module.register_adapter(date, base.adapt_date)
    module.register_adapter(datetime, base.adapt_datetime)


Database: Any = _newest()
if Database is not bundled:
    _convert_like_django(Database)


WAL_RESET_FIXED = (3, 51, 3)


WAL_RESET_BACKPORTS = {(3, 44, 6), (3, 50, 7)}


WAL_RESET_SINCE = (3, 7, 0)


WAL_RESET_REGRESSIONS = {(3, 52, 0)}


def has_wal_reset_bug(version: tuple[int, int, int]) -> bool:
    """Return whether this SQLite can corrupt a WAL database if a checkpoint and a write race.

    Affected are 3.7.0 to 3.51.2 except 3.44.6 and 3.50.7, and 3.52.0 (sqlite.org, "WAL-reset bug").
    """
    if version in WAL_RESET_BACKPORTS:
        return False
    return WAL_RESET_SINCE <= version < WAL_RESET_FIXED or version in WAL_RESET_REGRESSIONS


CLOSE_DEADLOCKS = {(3, 51, 0), (3, 51, 1)}
"""Closing a WAL connection takes two mutexes in the opposite order of any other open or close."""


class OneAtATime(Database.Connection):  # type: ignore[misc]
    """A connection that opens and closes while no other one in the process does."""

    lock = RLock()

    def __init__(self, *arguments: Any, **options: Any) -> None:
        with OneAtATime.lock:
            super().__init__(*arguments, **options)

    def close(self) -> None:
        with OneAtATime.lock:
            super().close()

    def __del__(self) -> None:
        with suppress(Database.Error):  # it has never opened
            OneAtATime.close(self)


PlainConnection: Any = Database.Connection
"""The class with which the package opens a database that other threads may be using."""

if Database.sqlite_version_info in CLOSE_DEADLOCKS:
    PlainConnection = OneAtATime
    system.register_at_fork(after_in_child=lambda: setattr(OneAtATime, "lock", RLock()))


COMPILED = {2: ("MAX_COLUMN", 2_000), 9: ("MAX_VARIABLE_NUMBER", 32_766)}
"""Compile option and default of each limit, by the number of its category."""


@cache
def compiled_limit(category: int) -> int:
    """Return the limit compiled into the SQLite in use; this package never lowers it."""
    if category not in COMPILED:
        raise Database.ProgrammingError(f"unknown limit category {category}")
    name, default = COMPILED[category]
    connection = Database.connect(":memory:")
    try:
        options = connection.execute("PRAGMA compile_options").fetchall()
    finally:
        connection.close()
    values = dict(option.partition("=")[::2] for (option,) in options)
    return int(values.get(name, default))


SQLITE_BUSY = 5
SQLITE_BUSY_SNAPSHOT = 517
"""Another connection has written since this transaction read; retry the whole transaction."""


def is_busy(error: BaseException) -> bool:
    """Return whether the error means that the lock is held and may be free at the next attempt."""
    return is_locked(error) and getattr(error, "sqlite_errorcode", 0) != SQLITE_BUSY_SNAPSHOT


def is_locked(error: BaseException) -> bool:
    """Return whether the lock is held or the connection's snapshot is out of date."""
    has_code = getattr(error, "sqlite_errorcode", 0) & 0xFF == SQLITE_BUSY
    return has_code and "SQL statements in progress" not in str(error)  # those are its own


def locked_error() -> Exception:
    """Return the error that the driver raises when its wait for the write lock times out."""
    error: Exception = Database.OperationalError("database is locked")
    error.sqlite_errorcode = SQLITE_BUSY  # type: ignore[attr-defined]
    error.sqlite_errorname = "SQLITE_BUSY"  # type: ignore[attr-defined]
    return error
