"""Enqueue calls of different tasks together."""

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from asgiref.sync import sync_to_async
from django.db import connections
from django.tasks import Task

from ..conf import get_settings
from ..handlers.middleware import with_middleware_properties
from ..queue.sending.enqueue import instance_of, prepare_destination
from ..queue.sending.enqueue_rows import Enqueued, store_many
from ..queue.support.decorator import operation
from ..transactions import after_commit, write_transaction
from ..transactions.notifier import notify_after_commit
from ..types import NewMessage
from ..utils.foreign_code import run_guarded, safe_repr
from ..utils.loop_marks import without_mark
from ..utils.tracing import current_trace, traced, with_trace
from .backend import Drafter, MqliteBackend, check_dedup_window, message_manager, without_conflicts
from .calls import Call
from .compat import is_observed, send_signal
from .eager import run_when_committed
from .options import as_of_now
from .results import MqliteTaskResult, new_result

if TYPE_CHECKING:
    from ..managers import MessageManager
    from ..models import Message


@without_mark
def enqueue_tasks(calls: Iterable[Call]) -> list[MqliteTaskResult]:
    """Enqueue the calls atomically, in the caller's transaction; return their TaskResults in order.

    Each call is a Call with a task and its arguments: `Call(resize.using(priority=5), 17)`. The
    calls of a queue are stored in one statement. The options of each task apply as in its
    enqueue(). Raises the errors of enqueue(), and TypeError for anything but a Call; then nothing
    is stored.

    If one of the tasks has another backend, for example in tests, all are enqueued one by one.
    """
    calls = checked_calls(calls, "enqueue_tasks()")
    if not all(isinstance(backend, MqliteBackend) for backend in _backends_of(calls).values()):
        return [call.task.enqueue(*call.args, **call.kwargs) for call in calls]
    return results_of(calls, store_drafts(message_manager(), draft_calls(calls)))


async def aenqueue_tasks(calls: Iterable[Call]) -> list[MqliteTaskResult]:
    """Run enqueue_tasks() from a coroutine; the arguments, result and errors are the same."""
    return await sync_to_async(enqueue_tasks, thread_sensitive=True)(calls)


def draft_calls(calls: Sequence[Call]) -> list[NewMessage]:
    """Return the message of each call. This runs the project's code, so call it only once."""
    manager, has_middleware = message_manager(), bool(get_settings().middleware)
    drafters: dict[int, Drafter] = {}
    drafts = []
    for call in calls:
        task = call.task
        if id(task) not in drafters:
            drafters[id(task)] = task.get_backend().drafter(task)
            check_dedup_window(manager, task)
        draft = drafters[id(task)].draft(call.args, call.kwargs)
        drafts.append(with_middleware_properties(draft) if has_middleware else draft)
    return drafts


class StoredDrafts:
    """The `rows` of stored drafts. Iteration builds their instances, so do it after the commit."""

    def __init__(
        self,
        manager: MessageManager[Message],
        drafts: Sequence[NewMessage],
        rows: Sequence[Enqueued],
    ) -> None:
        self._instance = partial(instance_of, manager.model, manager.database)
        self._drafts = drafts
        self.rows = rows

    def __iter__(self) -> Iterator[Message]:
        return map(self._instance, self._drafts, self.rows, strict=True)


@operation(retries=True)
def store_drafts(manager: MessageManager[Message], drafts: Sequence[NewMessage]) -> StoredDrafts:
    """Store the messages in one transaction, queue by queue; keep their order."""
    prepare_destination(manager)
    with write_transaction(manager.database) as (_, now):
        return insert_drafts(manager, drafts, now=now)


def insert_drafts(
    manager: MessageManager[Message], drafts: Sequence[NewMessage], *, now: int
) -> StoredDrafts:
    """Store the messages in the open transaction, which must be rolled back after an error."""
    by_queue: dict[str, list[NewMessage]] = {}
    for draft in drafts:
        by_queue.setdefault(draft.queue, []).append(draft)
    using = manager.database
    rows = {queue: iter(enqueue_many(using, queue, new, now)) for queue, new in by_queue.items()}
    return StoredDrafts(manager, drafts, [next(rows[draft.queue]) for draft in drafts])


@traced
def enqueue_many(using: str, queue: str, drafts: Sequence[NewMessage], now: int) -> list[Enqueued]:
    """Run the operation of this name without instances. Raises the first DuplicateConflict."""
    if trace := current_trace():
        drafts = [with_trace(draft, trace) for draft in drafts]
    connection = connections[using]
    rows: list[Enqueued] = list(without_conflicts(store_many(connection, queue, drafts, now=now)))
    notify_after_commit(connection)
    return rows


def results_of(calls: Sequence[Call], messages: Iterable[Message]) -> list[Any]:
    """Return the results of stored calls. After the commit, send signals and run eager calls."""
    manager, backends = message_manager(), _backends_of(calls)
    results: list[Any] = []
    eager, unannounced = [], []
    for call, message in zip(calls, messages, strict=True):
        backend = backends[call.task.backend]
        if message.duplicate or backend.eager:
            results.append(backend.stored_result(manager, call.task, message))
        else:
            results.append(new_result(message, call.task, backend.alias))
            unannounced.append(results[-1])
        if backend.eager:
            eager.append(results[-1])
    if unannounced:
        after_commit(manager.database, partial(_send_enqueued, unannounced))
    if eager:
        run_when_committed(manager.database, eager)
    return results


def announce(calls: Sequence[Call], messages: Iterable[Message]) -> None:
    """Do what results_of() does for new calls, but build only the results that something reads."""
    if any(backend.eager for backend in _backends_of(calls).values()):
        results_of(calls, messages)
    elif calls:
        pairs = zip(calls, messages, strict=True)
        results = (new_result(message, call.task, call.task.backend) for call, message in pairs)
        after_commit(message_manager().database, partial(_send_enqueued, results))


def _send_enqueued(results: Iterable[Any]) -> None:
    if is_observed("task_enqueued"):
        for result in results:
            sender = type(result.task.get_backend())
            run_guarded(partial(send_signal, "task_enqueued", sender, result))


def _backends_of(calls: Sequence[Call]) -> dict[str, MqliteBackend]:
    """Return the backends by alias. Looking one up costs nearly as much as encoding a call."""
    examples = {call.task.backend: call for call in calls}
    return {alias: call.task.get_backend() for alias, call in examples.items()}


def checked_calls(calls: object, caller: str) -> list[Call]:
    """Return the calls as a list, with delays from now. Raises TypeError unless each is a Call."""
    if not isinstance(calls, Iterable):
        raise TypeError(f"{caller} takes a list of Call objects, not {safe_repr(calls)}")
    checked = list(calls)
    for call in checked:
        if isinstance(call, Task):
            raise TypeError(
                f"{caller} takes objects of django_mqlite.task_backend.Call, not a task: write "
                f"Call({call.name}, …)."
            )
        if not isinstance(call, Call):
            raise TypeError(
                f"{caller} takes objects of django_mqlite.task_backend.Call, not {safe_repr(call)}"
            )
    tasks = {id(call.task): call.task for call in checked}
    delayed = {key: new for key, task in tasks.items() if (new := as_of_now(task)) is not task}
    return [
        Call(delayed[id(call.task)], *call.args, **call.kwargs)
        if id(call.task) in delayed
        else call
        for call in checked
    ]
