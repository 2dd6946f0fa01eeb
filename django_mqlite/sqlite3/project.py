"""Prepare the project's SQLite databases: those of the engine, and those with the queue."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import Any

from django.conf import settings
from django.core.signals import request_started
from django.db import connections
from django.db.backends.sqlite3.base import DatabaseWrapper

from ..utils.foreign_code import own_wrapper
from ..utils.introspection import METHOD, DatabaseIntrospection, collations, table_names
from ..utils.platforms import system
from .file_access import protect, protect_open_databases
from .mounts import warn_of_mount
from .open_files import MAY_BE_LOST, OpenFiles
from .options import asks_for_wal, has_own_options
from .paths import file_of
from .spares import prepare_first_request
from .statements import COMMIT, SETS_JOURNAL_MODE, WRITE

ENGINE = "django_mqlite.sqlite3"

queue_aliases: set[str] = set()
"""The routers' choice at startup. Asking them for each new connection could open another one."""

_without_tables: set[str] = set()
"""The names of the databases in which this process has not found the package's tables."""


def prepare_databases() -> None:
    """Protect the files before this process connects, and keep test databases in memory."""
    for database in connections.settings.values():
        if database["ENGINE"] == ENGINE:
            # Django's default, but pytest-django assumes it only for the name of Django's engine.
            database["TEST"]["NAME"] = database["TEST"]["NAME"] or ":memory:"
            request_started.connect(prepare_first_request)
    for alias, path in wal_databases().items():
        if _is_protected(alias, connections.settings[alias]):
            protect(path)


def wal_databases() -> dict[str, Path]:
    """Return the file of each alias whose settings may choose WAL mode."""
    return {
        alias: path
        for alias, database in connections.settings.items()
        if (database["ENGINE"] == ENGINE or asks_for_wal(database["OPTIONS"]))
        and (path := file_of(str(database["NAME"])))
    }


def _is_protected(alias: str, database: Mapping[str, Any]) -> bool:
    """Return whether the database has the queue, or the package has put it into WAL mode."""
    own = getattr(settings, "MQLITE", None)  # not validated yet: that is left to the checks
    if alias in queue_aliases or (isinstance(own, Mapping) and own.get("WORKERS_PER_DATABASE")):
        return True
    return database["ENGINE"] == ENGINE or has_own_options(database["OPTIONS"])


def prepare_connection(connection: Any, **_: Any) -> None:
    """Protect the files, and adapt the introspection. A receiver of connection_created."""
    if connection.vendor != "sqlite":
        return
    files = getattr(connection.connection, "files", None)
    if files is None and _needs_watching(connection):
        connection.__class__ = _watching(connection.__class__)
        connection.start_watching()
        files = connection.files
    if files is not None and files.path is not None:
        protect_open_databases()
        if system.is_mount_point(files.path):
            warn_of_mount(files.path, is_wal=files.is_wal)
    adapt_introspection(connection, has_queue=connection.alias in queue_aliases)


def _needs_watching(connection: Any) -> bool:
    """Any file with the package's tables may have a worker, through `runworker --database`."""
    return asks_for_wal(connection.settings_dict["OPTIONS"]) and (
        _is_protected(connection.alias, connection.settings_dict) or _has_tables(connection)
    )


def adapt_introspection(connection: Any, *, has_queue: bool) -> None:
    """Give another engine the methods of DatabaseIntrospection, if it has the package's tables."""
    other = connection.introspection
    is_adapted = isinstance(other, DatabaseIntrospection) or METHOD in vars(other)
    if not is_adapted and hasattr(other, METHOD) and (has_queue or _has_tables(connection)):
        setattr(other, METHOD, partial(collations, getattr(other, METHOD)))
        other.django_table_names = partial(table_names, other.django_table_names)


def _has_tables(connection: Any) -> bool:
    if (name := str(connection.settings_dict["NAME"])) not in _without_tables:
        with suppress(Exception):  # the project's own first query reports a broken database
            if connection.connection.execute("PRAGMA table_info(mqlite_messages)").fetchall():
                return True
        _without_tables.add(name)
    return False


class WatchesFiles(DatabaseWrapper):
    """The engine's checks of open files, for Django's engine or a subclass of it."""

    files = OpenFiles(None, DatabaseWrapper.Database)

    def start_watching(self) -> None:
        if _execute not in self.execute_wrappers:
            self.execute_wrappers.insert(0, _execute)  # a temporary wrapper removes the last one
            vars(self.creation)["clone_test_db"] = partial(_clone_test_db, self.creation)
        self.files = OpenFiles(file_of(str(self.settings_dict["NAME"])), self.Database)
        try:
            self.files.check_other_connections()
            self.files.record(self.connection)
        except BaseException:
            self.close()
            raise

    def run_write(self, write: Callable[[], Any]) -> Any:
        with self.wrap_database_errors:
            self.files.check()
        result = write()
        with self.wrap_database_errors:
            self.files.check(MAY_BE_LOST)
        return result

    def commit(self) -> None:
        self.run_write(super().commit)

    def is_usable(self) -> bool:
        return self.files.are_usable() and super().is_usable()

    def close_if_unusable_or_obsolete(self) -> None:
        if not self.files.are_usable():
            self.close()
        super().close_if_unusable_or_obsolete()

    def close(self) -> None:
        self.validate_thread_sharing()
        self.files.forget()
        super().close()


@cache
def _watching(engine: type) -> type:
    """Return a subclass of the project's database wrapper that also watches its files."""
    if issubclass(engine, WatchesFiles):
        return engine
    return type(engine.__name__, (WatchesFiles, engine), {"__module__": engine.__module__})


@own_wrapper
def _execute(
    execute: Callable[..., Any], sql: str, params: Any, many: bool, context: dict[str, Any]
) -> Any:
    wrapper = context["connection"]
    if (wrapper.autocommit and WRITE.match(sql)) or COMMIT.match(sql):
        return wrapper.run_write(partial(execute, sql, params, many, context))
    if SETS_JOURNAL_MODE.match(sql):
        with wrapper.wrap_database_errors, wrapper.files.changing(wrapper.connection):
            wrapper.connection.execute(sql).fetchall()  # the files change once its row is read
    return execute(sql, params, many, context)


def _clone_test_db(creation: Any, *arguments: Any, **options: Any) -> None:
    creation.connection.close()  # for parallel tests, Django copies the file without its WAL
    type(creation).clone_test_db(creation, *arguments, **options)
