"""The database that has the queue's tables, and a router that gives them their own."""

from typing import Any

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import router
from django.db.models import Model

from .conf import InvalidSettings, get_settings
from .extensions import optional_apps

APP_LABEL = "django_mqlite"


class MqliteRouter:
    """A router that keeps the queue in MQLITE['DATABASE']. List it in DATABASE_ROUTERS.

    With a separate database, an enqueue cannot join a transaction of another database.
    """

    def db_for_read(self, model: type[Model], **hints: Any) -> str | None:
        return get_settings().database if _is_own(model._meta.app_label) else None

    def db_for_write(self, model: type[Model], **hints: Any) -> str | None:
        return self.db_for_read(model, **hints)

    def allow_migrate(self, db: str, app_label: str, **hints: Any) -> bool | None:
        if not _is_own(app_label):
            return None
        try:
            database = get_settings().database
        except ImproperlyConfigured:
            return False  # the system checks, which call this as well, report the mistakes
        return None if database is None else db == database


def _is_own(app_label: str) -> bool:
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
