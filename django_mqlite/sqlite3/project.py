"""Prepare the project's SQLite databases: those of the engine, and others in WAL mode."""

from collections.abc import Callable
from functools import cache, partial
from pathlib import Path
from typing import Any

from django.db import connections
from django.db.backends.sqlite3.base import DatabaseWrapper

from ..utils.platforms import system
from .file_access import protect, protect_open_databases
from .mounts import warn_of_mount
from .open_files import MAY_BE_LOST, OpenFiles
from .options import asks_for_wal
from .paths import file_of
from .statements import COMMIT, SETS_JOURNAL_MODE, WRITE

ENGINE = "django_mqlite.sqlite3"


def prepare_databases() -> None:
    """Protect the files before this process connects, and keep test databases in memory."""
    for settings in connections.settings.values():
        if settings["ENGINE"] == ENGINE:
            # Django's default, but pytest-django assumes it only for the name of Django's engine.
            settings["TEST"]["NAME"] = settings["TEST"]["NAME"] or ":memory:"
    for path in wal_databases().values():
        protect(path)


def wal_databases() -> dict[str, Path]:
    """Return the file of each alias whose settings may choose WAL mode."""
    return {
        alias: path
        for alias, settings in connections.settings.items()
        if (settings["ENGINE"] == ENGINE or asks_for_wal(settings["OPTIONS"]))
        and (path := file_of(str(settings["NAME"])))
    }


def watch_files(connection: Any, **_: Any) -> None:
    """Protect the files of a new connection. A receiver of connection_created."""
    if connection.vendor != "sqlite":
        return
    files = getattr(connection.connection, "files", None)
    if files is None and asks_for_wal(connection.settings_dict["OPTIONS"]):
        connection.__class__ = _watching(connection.__class__)
        connection.start_watching()
        files = connection.files
    if files is not None and files.path is not None:
        protect_open_databases()
        if system.is_mount_point(files.path):
            warn_of_mount(files.path, is_wal=files.is_wal)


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
