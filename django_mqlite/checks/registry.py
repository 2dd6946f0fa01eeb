"""The list of system checks.

Their modules are imported when the checks run, which a web process in production never does.
"""

from collections.abc import Iterable
from typing import Any

from django.core.checks import CheckMessage, Tags, register
from django.utils.module_loading import import_string

from ..store import VENDORS, store_class

CONFIGURATION_CHECKS = (
    "declarations.check_declarations",
    "middleware.check_middleware",
    "postgresql.check_pools",
    "postgresql.check_postgresql",
    "settings.check_commands",
    "settings.check_cron_expressions",
    "settings.check_database_choice",
    "settings.check_handlers",
    "settings.check_schedules",
    "settings.check_settings",
    "sqlite.check_sqlite",
)
DATABASE_CHECKS = (
    "drift.check_database",
    "drift.check_drift",
    "postgresql.check_server",
    "sqlite.check_synchronous",
)


@register("mqlite")
def check_configuration(**options: Any) -> list[CheckMessage]:
    """Run the checks that do not query a database."""
    return _run(CONFIGURATION_CHECKS, options)


@register("mqlite", Tags.database)
def check_databases(**options: Any) -> list[CheckMessage]:
    """Run the checks that query the queue's database, if it is among those to check."""
    return _run(DATABASE_CHECKS, options)


def _run(names: Iterable[str], options: dict[str, Any]) -> list[CheckMessage]:
    for vendor in VENDORS:
        store_class(vendor)  # threads that import a package and its modules at once can deadlock
    checks = [import_string(f"django_mqlite.checks.{name}") for name in names]
    return [message for check in checks for message in check(**options)]
