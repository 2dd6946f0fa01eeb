"""Let django-dbbackup back up and restore a SQLite database in WAL mode.

Its own connectors are adapted, because projects' settings and existing backups name them.
"""

import shutil
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from importlib import import_module
from pathlib import Path
from tempfile import SpooledTemporaryFile, TemporaryDirectory
from typing import IO, Any

from django.conf import UserSettingsHolder, settings
from django.core.management.base import CommandError

from ..routers import queue_alias
from ..sqlite3.mounts import leave_wal_mode, was_mounted
from ..sqlite3.project import ENGINE
from ..utils.foreign_code import without_proxies

DJANGOS_ENGINE = "django.db.backends.sqlite3"
FILE_HEADER = b"SQLite format 3\0"
SQLITE_BUSY, SQLITE_LOCKED = 5, 6


def is_before_version_5() -> bool:
    """Return whether django-dbbackup lacks SqliteBackupConnector, and dumps SQL by default."""
    return int(import_module("dbbackup").__version__.partition(".")[0]) < 5


def file_connector() -> str:
    """Return the path of the connector whose backups are SQLite files."""
    name = "SqliteCPConnector" if is_before_version_5() else "SqliteBackupConnector"
    return f"dbbackup.db.sqlite.{name}"


def map_engine(module: Any) -> None:
    """Choose the engine's connector. Unknown engines get JSON fixtures, which a restore merges."""
    module.CONNECTOR_MAPPING.setdefault(ENGINE, file_connector())


def use_backup_api(module: Any) -> None:
    """Let the connectors for SQLite files use the backup API of the connection's own driver.

    Otherwise they read or overwrite the file without its WAL, or mix sqlite3 with pysqlite3.
    """
    for name in ("SqliteBackupConnector", "SqliteCPConnector"):
        if connector := getattr(module, name, None):
            connector.create_dump = _replace(connector.create_dump, _create_dump)
            connector.restore_dump = _replace(connector.restore_dump, _restore_dump)


def _replace(original: Callable[..., Any], replacement: Callable[..., Any]) -> Callable[..., Any]:
    """Return a method that calls `replacement` for the databases that the package affects."""

    def method(connector: Any, *args: Any, **options: Any) -> Any:
        connection = connector.connection
        has_engine = connection.settings_dict["ENGINE"] == ENGINE
        if has_engine or connection.alias == queue_alias():
            return replacement(connection, *args, **options)
        return original(connector, *args, **options)

    return method


def _create_dump(connection: Any) -> IO[bytes]:
    with TemporaryDirectory() as directory:
        path = Path(directory, "backup")
        with _connect(connection) as source, closing(connection.Database.connect(path)) as target:
            source.backup(without_proxies(target), progress=_raise_if_locked)
        dump = SpooledTemporaryFile(max_size=10 * 2**20)  # noqa: SIM115 - the caller reads it
        with path.open("rb") as file:
            shutil.copyfileobj(file, dump)
    dump.seek(0)
    return dump


def _restore_dump(connection: Any, dump: IO[bytes]) -> None:
    if dump.read(len(FILE_HEADER)) != FILE_HEADER:  # an empty file would erase the database
        raise CommandError(
            "The backup is not a SQLite file; nothing was changed. If it is compressed or "
            "encrypted, pass --uncompress or --decrypt. If another connector wrote it, name that "
            "connector in DBBACKUP_CONNECTORS for this restore, and pass --skip-checks."
        )
    with TemporaryDirectory() as directory:
        path = Path(directory, "backup")
        with path.open("wb") as file:
            file.write(FILE_HEADER)
            shutil.copyfileobj(dump, file)
        with closing(connection.Database.connect(path)) as source, _connect(connection) as target:
            try:
                if was_mounted(target):  # or the backup would put it back into WAL mode
                    leave_wal_mode(path, timeout=0)
                source.backup(without_proxies(target), progress=_raise_if_locked)
            except connection.Database.Error as error:
                raise CommandError(
                    f"SQLite could not restore the backup: {error}. If the database is damaged, "
                    "stop every process, move it and its -wal file away, and restore again."
                ) from error


@contextmanager
def _connect(connection: Any) -> Iterator[Any]:
    """Open a second connection: SQLite cannot back up one that is in an IMMEDIATE transaction."""
    if connection.is_in_memory_db():
        connection.ensure_connection()
        yield connection.connection
        return
    name, options = connection.settings_dict["NAME"], connection.get_connection_params()
    opened = connection.Database.connect(name, uri=True, timeout=options.get("timeout", 5))
    with closing(opened):
        yield opened


def _raise_if_locked(status: int, *_: int) -> None:
    """End a copy after the timeout; the driver would retry forever."""
    if status in (SQLITE_BUSY, SQLITE_LOCKED):
        raise CommandError(
            "The database is locked; nothing was changed. Stop the processes that write to it, "
            "and run the command outside transaction.atomic()."
        )


def accept_earlier_backups(module: Any) -> None:
    """Let `dbrestore`, which compares the text of ENGINE, accept backups of Django's engine."""
    check = getattr(module.Command, "_check_metadata", None)
    if check is None:  # older versions store no metadata
        return

    def check_metadata(command: Any, *args: Any, **options: Any) -> Any:
        try:
            return check(command, *args, **options)
        except CommandError as error:
            database = settings.DATABASES[command.database_name]
            if database["ENGINE"] != ENGINE or DJANGOS_ENGINE not in str(error):
                raise
        module.settings = UserSettingsHolder(settings)  # other threads must keep the real ENGINE
        module.settings.DATABASES = {command.database_name: {**database, "ENGINE": DJANGOS_ENGINE}}
        try:
            return check(command, *args, **options)
        finally:
            module.settings = settings

    module.Command._check_metadata = check_metadata  # noqa: SLF001
