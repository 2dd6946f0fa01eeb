"""Register the system checks."""

from collections.abc import Callable, Iterable
from typing import Any

from django.core.checks import CheckMessage, Tags, register

from . import declarations, drift, other_apps, postgresql, settings, sqlite

CONFIGURATION_CHECKS = (
    declarations.check_declarations,
    settings.check_middleware,
    other_apps.check_other_apps,
    postgresql.check_pools,
    postgresql.check_postgresql,
    settings.check_commands,
    settings.check_cron_expressions,
    settings.check_database_choice,
    settings.check_handlers,
    settings.check_lists,
    settings.check_model_names,
    settings.check_other_migrations,
    settings.check_routers,
    settings.check_schedules,
    settings.check_settings,
    sqlite.check_sqlite,
)
DATABASE_CHECKS = (
    drift.check_database,
    drift.check_drift,
    postgresql.check_server,
    sqlite.check_synchronous,
)


@register("mqlite")
def check_configuration(**options: Any) -> list[CheckMessage]:
    """Run the checks that do not query a database."""
    return _run(CONFIGURATION_CHECKS, options)


@register("mqlite", Tags.database)
def check_databases(**options: Any) -> list[CheckMessage]:
    """Run the checks that query the queue's database, if it is among those to check."""
    return _run(DATABASE_CHECKS, options)


def _run(
    checks: Iterable[Callable[..., Iterable[CheckMessage]]], options: dict[str, Any]
) -> list[CheckMessage]:
    return [message for check in checks for message in check(**options)]
