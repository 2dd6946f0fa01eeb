"""Adapt installed apps that do not recognize the SQLite engine, or would cache the queue's rows."""

import shutil
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from tempfile import SpooledTemporaryFile, TemporaryDirectory
from types import ModuleType
from typing import IO, Any, NamedTuple

from django.apps import apps
from django.conf import UserSettingsHolder, settings
from django.core.management.base import CommandError
from django.db import connections

from .routers import queue_alias
from .sqlite3.mounts import leave_wal_mode, was_mounted
from .sqlite3.paths import file_of
from .sqlite3.project import ENGINE
from .sqlite3.restores import mark_as_backup, refuse_stale_wal
from .utils.foreign_code import without_proxies

DJANGOS_ENGINE = "django.db.backends.sqlite3"
FILE_HEADER = b"SQLite format 3\0"
SQLITE_BUSY, SQLITE_LOCKED = 5, 6


def adapt_other_apps() -> None:
    """Adapt each module when the project imports it, because some read their settings only once."""
    for module, adapt in ADAPTERS.items():
        if apps.is_installed(module.partition(".")[0]):
            after_import(module, adapt)


def after_import(name: str, callback: Callable[[ModuleType], None]) -> None:
    """Pass the module to `callback`: now if it is imported, and otherwise when it is.

    django-dbbackup reads its settings on import. If the package imported it at startup, a test that
    overrides STORAGES would write its backups among the real ones.
    """
    if name in sys.modules:
        callback(sys.modules[name])
    else:
        sys.meta_path.insert(0, _Finder(name, callback))


class _Finder(NamedTuple):
    name: str
    callback: Callable[[ModuleType], None]

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name != self.name or (spec := PathFinder.find_spec(name, path, target)) is None:
            return None
        loader: Any = spec.loader
        execute = loader.exec_module

        def exec_module(module: ModuleType) -> None:
            execute(module)
            if module.__name__ == name:  # the modules of a ZIP file share their loader
                # A new list, because another thread's import may be iterating over this one.
                sys.meta_path = [finder for finder in sys.meta_path if finder is not self]
                self.callback(module)

        loader.exec_module = exec_module
        return spec


# django-dbbackup. Its own connectors are adapted, because settings and existing backups name them.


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
            mark_as_backup(target)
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
    if path := file_of(str(name)):
        refuse_stale_wal(path.resolve(), connection.Database)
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


# django-cachalot and django-cacheops. Neither sees all writes of the queue's SQL and triggers, so
# they would keep returning old rows.


def own_labels() -> list[str]:
    """Return the labels of the package's installed apps, including those that are not ready yet."""
    configs = apps.get_app_configs()
    return [app.label for app in configs if app.name.partition(".")[0] == "django_mqlite"]


def adapt_cachalot(module: Any) -> None:
    """Exclude the package's apps, and cache the project's queries on the engine too."""
    excluded = getattr(settings, "CACHALOT_UNCACHABLE_APPS", ())
    settings.CACHALOT_UNCACHABLE_APPS = (*excluded, *own_labels())
    if not cachalot_uses_local_memory():  # a worker could not invalidate that cache
        module.SUPPORTED_DATABASE_ENGINES.add(ENGINE)
    module.cachalot_settings.load()


def cachalot_uses_local_memory() -> bool:
    """Return whether each process has its own cache of queries."""
    cache = settings.CACHES.get(getattr(settings, "CACHALOT_CACHE", "default"), {})
    return cache.get("BACKEND") == "django.core.cache.backends.locmem.LocMemCache"


def adapt_cacheops(module: Any) -> None:
    """Exclude the package's apps from the profile "*.*"."""
    for label in own_labels():
        module.prepare_profiles().setdefault(f"{label}.*", None)


# django-extensions and django-migration-linter


def _adapt_django_extensions(module: Any) -> None:
    module.SQLITE_ENGINES = (*module.SQLITE_ENGINES, ENGINE)


def _disconnect_before_reset(module: Any) -> None:
    """Close what the system checks have opened, because a database in use cannot be deleted."""
    handle = module.Command.handle

    def disconnect_and_handle(command: Any, *args: Any, **options: Any) -> Any:
        connections.close_all()
        return handle(command, *args, **options)

    module.Command.handle = disconnect_and_handle


def _adapt_migration_linter(module: Any) -> None:
    """Skip the package's migrations: the linter raises TypeError on their SQL for two vendors."""
    is_ignored = module.MigrationLinter.should_ignore_migration

    def should_ignore_migration(linter: Any, app_label: str, *args: Any, **options: Any) -> Any:
        is_own = app_label in own_labels()
        return is_own or is_ignored(linter, app_label, *args, **options)

    module.MigrationLinter.should_ignore_migration = should_ignore_migration


ADAPTERS = {
    "cachalot.settings": adapt_cachalot,
    "cacheops.conf": adapt_cacheops,
    "dbbackup.db.base": map_engine,
    "dbbackup.db.sqlite": use_backup_api,
    "dbbackup.management.commands.dbrestore": accept_earlier_backups,
    "django_extensions.management.commands.reset_db": _disconnect_before_reset,
    "django_extensions.settings": _adapt_django_extensions,
    "django_migration_linter.migration_linter": _adapt_migration_linter,
}
