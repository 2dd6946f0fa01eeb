"""Read the message of a task, and the next messages of a queue."""

import re
from collections.abc import Collection, Sequence
from functools import cache
from typing import TYPE_CHECKING

from django.db.models import QuerySet

from ..handlers.middleware import current_tenant, separators
from ..message import CELERY, TASK
from ..store import for_connection
from ..store.duplicates import has_tenant_of, properties_in
from ..store.lookup import Candidate
from ..tenants.schemas import is_visible
from ..types import State
from ..utils.loop_marks import without_mark
from .support.base import checked_connection, from_rows, get_model, parsed, require_queue

if TYPE_CHECKING:
    from ..models import Message


def with_own_ids(
    using: str, ids: Sequence[str], states: Collection[str] = tuple(State), queue: str | None = None
) -> list[tuple[int, str, str]]:
    """Return number, given id and queue of the messages with these ids for the current tenant."""
    lookup = for_connection(checked_connection(using)).lookup
    if not separators():
        return lookup.with_message_ids(ids, states, queue)
    reader_of = cache(current_tenant)

    def is_own(row: Candidate) -> bool:
        stored = properties_in(row.properties)
        if not is_visible(stored):
            return False
        is_exact = row.message_id == row.given
        is_generated = row.content_type in (TASK, CELERY) and "first_queue" not in stored
        if is_generated or (is_exact and re.search(r"@[0-9a-f]{16}\Z", row.given)):
            return is_exact  # such an id is valid everywhere
        first_queue = str(stored.get("first_queue", row.queue))
        reader = reader_of(first_queue, row.subject, row.content_type)
        if is_exact:
            return has_tenant_of(reader, stored)
        return row.message_id == row.given + (reader.scope or "")

    rows = lookup.with_any_suffix([id for id in ids if "\0" not in id])
    return [r[:3] for r in rows if r.state in states and queue in (None, r.queue) and is_own(r)]


def depends_on_tenant(newest: Message | None) -> bool:
    """Return whether an id may mean another call than the newest one that has exactly that id."""
    if not separators():
        return False
    return (
        not newest or "first_queue" in str(newest.properties) or not is_visible(newest.properties)
    )


@without_mark
def own_task(using: str, task_id: str, queue: str | None = None) -> Message | None:
    """Return message_of_task() for an id that the current tenant may have chosen."""
    if not depends_on_tenant(message := message_of_task(using, task_id, queue)):
        return message
    numbers = [number for number, *_ in with_own_ids(using, [task_id])]
    tasks = get_model("Message").unscoped.using(using).filter(pk__in=numbers, content_type=TASK)
    return max(tasks, key=lambda task: (task.queue == queue, task.pk), default=None)


@without_mark
def message_of_task(using: str, task_id: str, queue: str | None = None) -> Message | None:
    """Return the newest message of the task with this id, or None if there is none.

    A message in `queue` is preferred, because tasks in other queues may have the same id.
    """
    if "\0" in task_id:  # PostgreSQL rejects NUL characters
        return None
    lookup, model = for_connection(checked_connection(using)).lookup, get_model("Message")
    newest = lookup.newest_task(task_id)
    if newest is None:
        return None
    row, progress = newest
    (message,) = from_rows(model, using, [row])
    vars(message)["progress"] = progress and parsed(progress)
    if queue is None or row.queue == queue:
        return message
    ids = [id for id, *_ in lookup.with_message_ids([task_id], list(State), queue)]
    tasks = model.unscoped.using(using).filter(pk__in=ids, content_type=row.content_type)
    return tasks.order_by("pk").last() or message  # the task may have been moved


def peek[M: Message](using: str, model: type[M], queue: str, *, limit: int) -> list[M]:
    connection = checked_connection(using)
    rows = for_connection(connection).lookup.peek(queue, limit=limit)
    if not rows:
        require_queue(connection, queue)
    return from_rows(model, using, rows)


def peek_among[M: Message](own: QuerySet[M], queue: str, *, limit: int) -> list[M]:
    """Return what peek() would if the queue had only these messages."""
    require_queue(checked_connection(own.db), queue)
    ready = own.filter(queue=queue, state=State.ACTIVE).defer("log")
    return list(ready.order_by("blocked", "-priority", "pk")[:limit])


def newest_id(using: str) -> int:
    """Return the id of the message stored last, even if it has been deleted; 0 for none."""
    return for_connection(checked_connection(using)).lookup.newest_id()


def data_version(using: str) -> int:
    """Return a number that changes when another connection commits to the file."""
    connection = checked_connection(using)
    connection.ensure_connection()
    with connection.wrap_database_errors:
        return for_connection(connection).storage.data_version()
