"""Read the message of a task, and the next messages of a queue."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from ..handlers.middleware import current_scope
from ..store import for_connection
from ..types import State
from ..utils.loop_marks import without_mark
from .support.base import M, checked_connection, from_rows, get_model, parsed, require_queue

if TYPE_CHECKING:
    from ..models import Message


def own_ids(using: str, ids: Sequence[str]) -> list[str]:
    """Return these message ids, each with the current tenant's suffix if a task has that id."""
    if not (scope := current_scope()):
        return list(ids)
    scoped = [id + scope for id in ids if "\0" not in id]
    rows = for_connection(checked_connection(using)).lookup.with_message_ids(scoped, [*State], None)
    stored = {id for _, id, _ in rows}
    return [id + scope if id + scope in stored else id for id in ids]


@without_mark
def message_of_task(using: str, task_id: str, queue: str | None = None) -> "Message | None":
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
    tasks = model.objects.using(using).filter(pk__in=ids, content_type=row.content_type)
    return tasks.order_by("pk").last() or message  # the task may have been moved


def peek(using: str, model: type[M], queue: str, *, limit: int) -> list[M]:
    connection = checked_connection(using)
    rows = for_connection(connection).lookup.peek(queue, limit=limit)
    if not rows:
        require_queue(connection, queue)
    return from_rows(model, using, rows)


def newest_id(using: str) -> int:
    """Return the id of the message stored last, even if it has been deleted; 0 for none."""
    return for_connection(checked_connection(using)).lookup.newest_id()


def data_version(using: str) -> int:
    """Return a number that changes when another connection commits to the file."""
    connection = checked_connection(using)
    connection.ensure_connection()
    with connection.wrap_database_errors:
        return for_connection(connection).storage.data_version()
