"""Make sure that new work goes to a database in which a worker will find it."""

from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections, router

from ... import timing
from ...conf import declared_config, get_settings
from ...extensions import new_observer
from ...extensions.tasks import required_queues
from ...routers import PIN_DATABASE, workers_alias
from ...store import for_connection
from ...transactions.migrate_runs import migrate_phase, refuse_real_database
from ...transactions.schema_check import has_current_tables
from ..support.base import Operations, get_model
from ..workers import registered_workers

SERVED_FOR_MS = 3_600_000
"""The time for which a database counts as served after a worker was last seen; it may restart."""

_worker_seen_at: dict[tuple[str, str], int] = {}


def prepare_destination(manager: Operations[Any]) -> None:
    """Raise ImproperlyConfigured if the manager would store work in the wrong database.

    During `migrate`, also create the declared queues that do not exist yet.
    """
    if router.routers and manager._db is None:  # noqa: SLF001 - set by db_manager()
        _check_served(manager.database)
    if migrate_phase():
        refuse_real_database(manager.database)
        _create_missing_queues(manager)


def _check_served(using: str) -> None:
    if get_settings().workers_per_database:
        return
    if using == (expected := workers_alias()) or _has_workers(using):
        return
    raise ImproperlyConfigured(
        f"Nothing was stored: DATABASE_ROUTERS chose database {using!r} for the queue, but no "
        f"worker serves it. When a worker starts, they choose "
        f"{repr(expected) if expected else 'no database'}. {PIN_DATABASE}"
    )


def _has_workers(using: str) -> bool:
    connection, since = connections[using], timing.now_ms() - SERVED_FOR_MS
    key = using, str(connection.settings_dict["NAME"])
    if _worker_seen_at.get(key, 0) < since and has_current_tables(connection):
        times = [worker.seen_at for worker in registered_workers(using)]
        _worker_seen_at[key] = max([*times, new_observer(using).last_stop()])
    return _worker_seen_at.get(key, 0) >= since


def _create_missing_queues(manager: Operations[Any]) -> None:
    store, declared = for_connection(manager.connection), get_settings().queues
    queues = get_model("Queue").objects.db_manager(manager.database)
    for name in sorted({*declared, *required_queues()} - {*store.queues.queue_names()}):
        if store.queues.name_owner(name) is None:  # the end of `migrate` reports a conflict
            queues.declare(name, declared.get(name) or declared_config(name, {}, ""))
