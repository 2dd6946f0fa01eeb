"""Adapt installed apps that do not recognize the SQLite engine, or would cache the queue's rows."""

from typing import Any

from django.apps import apps

from ..sqlite3.project import ENGINE
from . import dbbackup, query_caches
from .imports import after_import


def adapt_other_apps() -> None:
    """Adapt each module when the project imports it, because some read their settings only once."""
    for module, adapt in ADAPTERS.items():
        if apps.is_installed(module.partition(".")[0]):
            after_import(module, adapt)


def _adapt_django_extensions(module: Any) -> None:
    module.SQLITE_ENGINES = (*module.SQLITE_ENGINES, ENGINE)


def _adapt_migration_linter(module: Any) -> None:
    """Skip the package's migrations: the linter raises TypeError on their SQL for two vendors."""
    is_ignored = module.MigrationLinter.should_ignore_migration

    def should_ignore_migration(linter: Any, app_label: str, *args: Any, **options: Any) -> Any:
        is_own = app_label in query_caches.own_labels()
        return is_own or is_ignored(linter, app_label, *args, **options)

    module.MigrationLinter.should_ignore_migration = should_ignore_migration


ADAPTERS = {
    "cachalot.settings": query_caches.adapt_cachalot,
    "cacheops.conf": query_caches.adapt_cacheops,
    "dbbackup.db.base": dbbackup.map_engine,
    "dbbackup.db.sqlite": dbbackup.use_backup_api,
    "dbbackup.management.commands.dbrestore": dbbackup.accept_earlier_backups,
    "django_extensions.settings": _adapt_django_extensions,
    "django_migration_linter.migration_linter": _adapt_migration_linter,
}
