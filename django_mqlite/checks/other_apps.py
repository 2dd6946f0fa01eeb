"""System checks of other apps' settings that would silently go wrong with the queue."""

from collections.abc import Iterator
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core.checks import CheckMessage, Error, Warning
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ..extensions.tasks import imported_backends
from ..other_apps import (
    DJANGOS_ENGINE,
    cachalot_uses_local_memory,
    file_connector,
    is_before_version_5,
)
from ..sqlite3.project import ENGINE
from . import checked_connection
from .sqlite import DEFERRED_READS

SQL_CONNECTOR = "dbbackup.db.sqlite.SqliteConnector"
JSON_CONNECTOR = "dbbackup.db.django.DjangoConnector"
KNOWN_ENGINES = (
    DJANGOS_ENGINE,
    "django.contrib.gis.db.backends.spatialite",
    "django_prometheus.db.backends.sqlite3",
)
"""The SQLite engines for which django-dbbackup has a connector."""

WAGTAIL_UPLOADS = ("wagtail.documents", "wagtail.images")
DATABASE_SEARCH = ("modelsearch.backends.database", "wagtail.search.backends.database")


def check_other_apps(**_: Any) -> list[CheckMessage]:
    """Check the settings of django-dbbackup, django-cachalot and Wagtail, if they are installed."""
    return [*_check_dbbackup(), *_check_cachalot(), *_check_wagtail()]


def _check_dbbackup() -> Iterator[CheckMessage]:
    connection = checked_connection() if apps.is_installed("dbbackup") else None
    if connection is None:
        return
    alias = connection.alias
    connector = _connector_of(connection)
    if connector == SQL_CONNECTOR:
        setting = {alias: {"CONNECTOR": file_connector()}}
        yield Error(
            f"django-dbbackup backs up database {alias!r} with SqliteConnector, which cannot "
            "restore the queue's triggers and indexes.",
            hint=f"Set DBBACKUP_CONNECTORS = {setting}, and make a new backup. If you back up "
            "this database in another way, add 'mqlite.E029' to SILENCED_SYSTEM_CHECKS.",
            id="mqlite.E029",
        )
    elif connector == JSON_CONNECTOR:
        yield Warning(
            f"django-dbbackup backs up database {alias!r} with DjangoConnector, whose restore "
            "keeps later rows: an atomic task that runs again writes its rows twice.",
            hint="Choose another connector in DBBACKUP_CONNECTORS. If you restore only into an "
            "empty database, add 'mqlite.W052' to SILENCED_SYSTEM_CHECKS.",
            id="mqlite.W052",
        )


def _connector_of(connection: BaseDatabaseWrapper) -> str | None:
    """Return the connector without importing the app's settings; None for a harmless default."""
    if connection.alias not in getattr(settings, "DBBACKUP_DATABASES", settings.DATABASES):
        return None
    engine = connection.settings_dict["ENGINE"]
    return (
        getattr(settings, "DBBACKUP_CONNECTORS", {}).get(connection.alias, {}).get("CONNECTOR")
        or getattr(settings, "DBBACKUP_CONNECTOR_MAPPING", {}).get(engine)
        or (_default_connector(engine) if connection.vendor == "sqlite" else None)
    )


def _default_connector(engine: str) -> str | None:
    if is_before_version_5():
        return SQL_CONNECTOR if engine in KNOWN_ENGINES else None
    return None if engine in (ENGINE, *KNOWN_ENGINES) else JSON_CONNECTOR


def _check_cachalot() -> Iterator[CheckMessage]:
    is_enabled = apps.is_installed("cachalot") and getattr(settings, "CACHALOT_ENABLED", True)
    if is_enabled and cachalot_uses_local_memory():
        yield Warning(
            "django-cachalot uses a local-memory cache, which a worker cannot invalidate: "
            "cached queries do not show what tasks have written.",
            hint="Set CACHALOT_CACHE to a cache that all processes share, such as Redis, Memcached "
            "or a file-based cache. Until then, django-cachalot is off by default for the ENGINE "
            "'django_mqlite.sqlite3'.",
            id="mqlite.W053",
        )


def _check_wagtail() -> Iterator[CheckMessage]:
    """An upload enqueues a task that indexes the file, and then indexes the file itself.

    Each inserts the entry if it has found none. On PostgreSQL, Wagtail uses an upsert instead.
    """
    if not any(map(apps.is_installed, WAGTAIL_UPLOADS)):
        return
    default = connections["default"]
    if default.vendor != "sqlite" or default.settings_dict["ATOMIC_REQUESTS"]:
        return
    if _wagtail_indexes_in_database() and _workers_run_default_tasks():
        yield Warning(
            "Uploads in Wagtail's choosers can fail with IntegrityError on SQLite, because a "
            "worker indexes the new file while the request is indexing it too.",
            hint="Set DATABASES['default']['ATOMIC_REQUESTS'] to True, and add "
            f"{DEFERRED_READS!r} at the start of MIDDLEWARE.",
            id="mqlite.W059",
        )


def _wagtail_indexes_in_database() -> bool:
    own = getattr(settings, "WAGTAILSEARCH_BACKENDS", {})
    return any(
        options.get("AUTO_UPDATE") is not False
        and (path := str(options.get("BACKEND"))).startswith(DATABASE_SEARCH)
        and ".fallback" not in path  # which has no index
        for options in {"default": {"BACKEND": DATABASE_SEARCH[0]}, **own}.values()
    )


def _workers_run_default_tasks() -> bool:
    if not hasattr(imported_backends().get("default"), "prepare"):  # not MqliteBackend
        return False
    backend: Any = settings.TASKS["default"]
    return not backend.get("OPTIONS", {}).get("EAGER")
