"""Create Celery's queues on first use."""

from contextlib import suppress
from typing import Any

from django.db import Error, connections

from ...conf import declared_config, get_settings
from ...models import Queue
from ...queue.queues import declare
from ...store import for_connection
from ...transactions import beside_callers_transaction, would_hold_rows, write_transaction
from ...transactions.django_internals import is_in_test_case
from ...transactions.schema_check import migrating
from ..exceptions import NotSupported
from ..models import Record
from ..project import celery_app, is_broker_of

MAX_QUEUES = 10_000
"""No queue is created on first use once the database has this many."""


def ensure_queue(name: str, *, is_served: bool = True) -> None:
    """Create the queue if it is missing. `is_served` is False if it is for another project."""
    using = Queue.objects.database
    connection, queue = connections[using], Queue.objects.using(using).filter(name=name)
    if queue.exists():
        return
    if would_hold_rows(using) and _can_use_other_commits(connection):
        # Otherwise nobody could create or change a queue until the caller's transaction ends.
        with suppress(Error), beside_callers_transaction(using):
            _create(using, name, is_served=is_served)
    if not queue.exists():
        _create(using, name, is_served=is_served)


def _can_use_other_commits(connection: Any) -> bool:
    if is_in_test_case(connection) or connection in migrating:
        return False
    with connection.cursor() as cursor:
        cursor.execute("SHOW transaction_isolation")
        return bool(cursor.fetchone()[0] == "read committed")


def _create(using: str, name: str, *, is_served: bool) -> None:
    with write_transaction(using) as (connection, _):
        store = for_connection(connection)
        store.queues.lock_configuration()
        if name in (names := store.queues.queue_names()):
            return
        if len(names) >= MAX_QUEUES:
            raise NotSupported(
                f"Queue {name!r} was not created, because there are already {MAX_QUEUES:,}. Delete "
                "unused queues, or declare this one in MQLITE['QUEUES']."
            )
        declare(using, name, get_settings().queues.get(name) or declared_config(name, {}, ""))
        if is_served and Record._meta.db_table in connection.introspection.table_names():
            Record.objects.using(using).get_or_create(kind="queue", name=name, member="")


def created_queues(using: str) -> set[str]:
    """Return the queues that were created for this project's tasks, and still exist."""
    if not is_broker_of(celery_app()):
        return set()
    rows = Record.objects.using(using).filter(kind="queue")
    existing = rows.filter(name__in=Queue.objects.using(using).values("name"))
    return set(existing.values_list("name", flat=True))
