"""Prepare the project's SQLite databases: those of the engine, and others in WAL mode."""

from collections.abc import Callable
from functools import partial
from typing import Any

from django.db import connections

from ..utils.platforms import system
from .file_access import protect, protect_open_databases
from .mounts import warn_of_mount
from .open_files import MAY_BE_LOST, OpenFiles
from .options import asks_for_wal
from .paths import file_of
from .statements import SETS_JOURNAL_MODE, WRITE

ENGINE = "django_mqlite.sqlite3"


def prepare_databases() -> None:
    """Protect the files before this process connects, and keep test databases in memory."""
    for alias, settings in connections.settings.items():
        has_engine = settings["ENGINE"] == ENGINE
        if has_engine:
            # Django's default, but pytest-django assumes it only for the name of Django's engine.
            settings["TEST"]["NAME"] = settings["TEST"]["NAME"] or ":memory:"
        may_use_wal = has_engine or asks_for_wal(settings["OPTIONS"])
        if may_use_wal and (path := file_of(str(settings["NAME"]))):
            protect(path, connections[alias].Database)  # type: ignore[attr-defined]


def watch_files(connection: Any, **_: Any) -> None:
    """Protect the files of a new connection. A receiver of connection_created."""
    files = getattr(connection.connection, "files", None)
    if files is None and asks_for_wal(connection.settings_dict["OPTIONS"]):
        watches = (call for call in connection.execute_wrappers if isinstance(call, FileWatch))
        files = (next(watches, None) or FileWatch(connection)).start()
    if files is not None and files.path is not None:
        protect_open_databases()
        if system.is_mount_point(files.path):
            warn_of_mount(files.path, is_wal=files.is_wal)


class FileWatch:
    """The engine's checks of open files, for a connection of Django's engine or a subclass."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._files = OpenFiles(None, connection.Database)
        connection.execute_wrappers.insert(0, self)  # a temporary wrapper removes the last one
        connection.commit = partial(self._write, connection.commit)
        connection.close = partial(self._close, connection.close)
        connection.is_usable = self._is_usable
        connection.creation.clone_test_db = partial(self._clone, connection.creation.clone_test_db)

    def start(self) -> OpenFiles:
        connection = self._connection
        self._files = OpenFiles(file_of(str(connection.settings_dict["NAME"])), connection.Database)
        try:
            self._files.check_other_connections()
            self._files.record(connection.connection)
        except BaseException:
            connection.close()
            raise
        return self._files

    def __call__(self, execute: Callable[..., Any], sql: str, *arguments: Any) -> Any:
        if self._connection.autocommit and WRITE.match(sql):
            return self._write(partial(execute, sql, *arguments))
        if SETS_JOURNAL_MODE.match(sql):
            driver = self._connection.connection
            with self._connection.wrap_database_errors, self._files.changing(driver):
                driver.execute(sql).fetchall()  # the files change only once its row has been read
        return execute(sql, *arguments)

    def _write(self, write: Callable[[], Any]) -> Any:
        with self._connection.wrap_database_errors:
            self._files.check()
        result = write()
        with self._connection.wrap_database_errors:
            self._files.check(MAY_BE_LOST)
        return result

    def _is_usable(self) -> bool:
        return self._files.are_usable()

    def _close(self, close: Callable[[], None]) -> None:
        self._connection.validate_thread_sharing()
        self._files.forget()
        close()

    def _clone(self, clone: Callable[..., None], *arguments: Any, **options: Any) -> None:
        self._connection.close()  # for parallel tests, Django copies the file without its WAL
        clone(*arguments, **options)
