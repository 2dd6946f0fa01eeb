"""The database that has the queue's tables, and routers that give them their own."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from contextvars import Context
from threading import Thread
from typing import Any

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed
from django.db import DEFAULT_DB_ALIAS, connections, router
from django.db.migrations import RunPython
from django.db.models import Model
from django.db.utils import ConnectionRouter
from django.dispatch import receiver

from .conf import InvalidSettings, get_settings
from .extensions import optional_apps

APP_LABEL = "django_mqlite"

LIST_ROUTER = (
    "list 'django_mqlite.routers.MqliteOnlyRouter' first in DATABASE_ROUTERS. If that database is "
    "not 'default' and has your own tables too, list MqliteRouter instead, followed by a router "
    "whose allow_migrate() admits only their apps there."
)

PIN_DATABASE = (
    "If you run workers for each database, set MQLITE['WORKERS_PER_DATABASE'] to True to silence "
    "this warning. To keep the queue in one database instead, set MQLITE['DATABASE'] to its alias, "
    f"and {LIST_ROUTER}"
)

_startup_aliases: dict[tuple[type, ...], str | None] = {}
"""The routers' choice at startup, by their classes, because an app's ready() may add a router."""


class MqliteRouter:
    """A router that keeps the queue in MQLITE['DATABASE']. List it in DATABASE_ROUTERS.

    With a separate database, an enqueue cannot join a transaction of another database.
    """

    def db_for_read(self, model: type[Model], **hints: Any) -> str | None:
        return get_settings().database if is_own_app(model._meta.app_label) else None

    def db_for_write(self, model: type[Model], **hints: Any) -> str | None:
        return self.db_for_read(model, **hints)

    def allow_migrate(self, db: str, app_label: str, **hints: Any) -> bool | None:
        if not is_own_app(app_label):
            return None
        try:
            database = get_settings().database
        except ImproperlyConfigured:
            return False  # the system checks, which call this as well, report the mistakes
        return None if database is None else db == database


class MqliteOnlyRouter(MqliteRouter):
    """A MqliteRouter that also keeps other apps out of that database, unless it is the default.

    Otherwise, `migrate --database` runs their data migrations again, on the default database.
    """

    def allow_migrate(self, db: str, app_label: str, **hints: Any) -> bool | None:
        if is_own_app(app_label):
            return super().allow_migrate(db, app_label, **hints)
        is_reserved = db != DEFAULT_DB_ALIAS and super().allow_migrate(db, APP_LABEL)
        return False if is_reserved else None


def is_own_app(app_label: str) -> bool:
    return app_label == APP_LABEL or app_label in optional_apps()


def queue_alias() -> str:
    """Return the alias of the database that has the queue's tables.

    Raises ImproperlyConfigured if MQLITE['DATABASE'] is invalid: without the router, nothing else
    would notice, and the default database would be used in its place.
    """
    try:
        get_settings()
    except InvalidSettings as error:
        for mistake in error.mistakes:
            if mistake.startswith("MQLITE['DATABASE']"):
                raise ImproperlyConfigured(mistake) from error
    return router.db_for_write(apps.get_model(APP_LABEL, "Message"))


def record_startup_alias() -> set[str]:
    """Record and return the routers' choice, before a request or a command can select a tenant."""
    with suppress(Exception):  # mqlite.W028 reports a router that cannot be imported
        return _record_choice(ConnectionRouter())  # Django's own would ignore later changes
    return set()


def _record_choice(routers: ConnectionRouter) -> set[str]:
    for alias in (aliases := _choices(routers, [apps.get_model(APP_LABEL, "Message")])):
        _startup_aliases[tuple(map(type, routers.routers))] = alias
    return aliases


def _choices(routers: ConnectionRouter, models: list[type[Model]]) -> set[str]:
    """Return the databases for writing the models, as chosen in a new thread and context.

    There, a router neither sees the caller's tenant nor pins the caller's reads to the primary.
    """
    if not routers.routers:
        return {DEFAULT_DB_ALIAS}
    aliases: set[str] = set()

    def choose() -> None:
        with suppress(Exception):  # a router may require a tenant, which mqlite.W028 reports
            aliases.update(map(routers.db_for_write, models))

    thread = Thread(target=Context().run, args=[choose])
    thread.start()
    thread.join()
    return aliases


def workers_alias() -> str | None:
    """Return the database of a worker without --database, or None if the routers fail there."""
    classes = tuple(map(type, router.routers))
    if classes not in _startup_aliases:
        _record_choice(router)
    return _startup_aliases.setdefault(classes, None)  # or each enqueue would start a thread


@receiver(setting_changed)
def _forget_startup_aliases(*, setting: str, **_: Any) -> None:
    if setting in ("DATABASE_ROUTERS", "MQLITE"):
        _startup_aliases.clear()


def undecided_aliases() -> list[str]:
    """Return the databases besides the default one that a router may choose for the queue later.

    There are none if the project has chosen a database for the queue.
    """
    writers = [entry for entry in router.routers if hasattr(entry, "db_for_write")]
    is_own = [isinstance(entry, MqliteRouter) for entry in writers]
    is_fixed = all(is_own) or (is_own[0] and get_settings().database)
    if is_fixed or workers_alias() != DEFAULT_DB_ALIAS:
        return []
    of_apps = _choices(router, apps.get_models())  # these do not depend on a tenant
    return [
        alias
        for alias, database in connections.settings.items()
        if alias not in (DEFAULT_DB_ALIAS, *of_apps)
        and not database.get("TEST", {}).get("MIRROR")  # a replica
        and router.allow_migrate_model(alias, apps.get_model(APP_LABEL, "Message"))
    ]


def app_migrated_twice() -> str | None:
    """Return an app whose data migrations also run in the queue's database, with rows elsewhere."""
    alias = workers_alias()
    if alias is None or alias == DEFAULT_DB_ALIAS:
        return None
    labels = {
        app.label
        for app in apps.get_app_configs()
        if not is_own_app(app.label)
        and alias in _migrated_in(app.label, {})
        and _choices(router, list(app.get_models())) != {alias}
    }
    if labels:  # importing the migrations is slow
        from django.db.migrations.loader import MigrationLoader  # noqa: PLC0415 - not at startup

        loader = MigrationLoader(None, load=False)
        loader.load_disk()
        for (label, _), migration in loader.disk_migrations.items():
            if label in labels and _runs_twice(alias, label, migration.operations):
                return label
    return None


def _runs_twice(alias: str, label: str, operations: Iterable[object]) -> bool:
    """Look for a RunPython, whose queries follow the routers and not the migrated database."""
    return any(
        _migrated_in(label, operation.hints) > {alias}
        if isinstance(operation, RunPython)
        else _runs_twice(alias, label, getattr(operation, "database_operations", ()))
        for operation in operations
    )


def _migrated_in(label: str, hints: Mapping[str, Any]) -> set[str]:
    with suppress(Exception):  # a router may require hints, or a tenant
        return {alias for alias in connections if router.allow_migrate(alias, label, **hints)}
    return set()
