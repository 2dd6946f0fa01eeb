"""Enqueue calls of different tasks together."""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

from asgiref.sync import sync_to_async

from ..conf import get_settings
from ..handlers.middleware import with_middleware_properties, without_middleware
from ..transactions import write_transaction
from ..types import NewMessage
from ..utils.foreign_code import safe_repr
from ..verbs.support.decorator import verb
from .backend import (
    Drafter,
    MqliteBackend,
    check_dedup_window,
    message_manager,
    without_conflicts,
)
from .compat import Task
from .eager import run_when_committed
from .options import Call

if TYPE_CHECKING:
    from ..managers import MessageManager
    from ..models import Message


def enqueue_tasks(calls: Iterable[Call]) -> list[Any]:
    """Enqueue the calls atomically, in the caller's transaction; return their TaskResults in order.

    Each call is a Call with a task and its arguments: `Call(resize.using(priority=5), 17)`. The
    calls of a queue are stored in one statement. The options of each task apply as in its
    enqueue(). Raises the errors of enqueue(), and TypeError for anything but a Call; then nothing
    is stored.

    If one of the tasks has another backend, for example in tests, all are enqueued one by one.
    """
    calls = checked_calls(calls, "enqueue_tasks()")
    if not all(isinstance(call.task.get_backend(), MqliteBackend) for call in calls):
        return [call.task.enqueue(*call.args, **call.kwargs) for call in calls]
    return results_of(calls, store_drafts(message_manager(), draft_calls(calls)))


async def aenqueue_tasks(calls: Iterable[Call]) -> list[Any]:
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
            drafters[id(task)] = _backend_of(call).drafter(task)
            check_dedup_window(manager, task)
        draft = drafters[id(task)](call.args, call.kwargs)
        drafts.append(with_middleware_properties(draft) if has_middleware else draft)
    return drafts


@verb(retries=True)
def store_drafts(
    manager: "MessageManager[Message]", drafts: Sequence[NewMessage]
) -> "list[Message]":
    """Store the messages in one transaction, with one statement per queue; keep their order."""
    by_queue: dict[str, dict[int, NewMessage]] = {}
    for index, draft in enumerate(drafts):
        by_queue.setdefault(draft.queue, {})[index] = draft
    messages: dict[int, Message] = {}
    with write_transaction(manager.database):
        for queue, by_index in by_queue.items():
            stored = without_middleware(manager).enqueue_many(queue, by_index.values())
            messages.update(zip(by_index, without_conflicts(stored), strict=True))
    return [messages[index] for index in range(len(drafts))]


def results_of(calls: Sequence[Call], messages: "Sequence[Message]") -> list[Any]:
    """Return the results of stored calls. After the commit, send signals and run eager calls."""
    manager = message_manager()
    results = [
        _backend_of(call).stored_results(manager, call.task, [message])[0]
        for call, message in zip(calls, messages, strict=True)
    ]
    if eager := [results[index] for index, call in enumerate(calls) if _backend_of(call).eager]:
        run_when_committed(manager.database, eager)
    return results


def _backend_of(call: Call) -> MqliteBackend:
    return call.task.get_backend()  # type: ignore[no-any-return]


def checked_calls(calls: object, caller: str) -> list[Call]:
    """Return the calls as a list. Raises TypeError unless each is a Call with a task."""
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
        if call.task is None:
            raise TypeError(f"{caller} needs the task of each call: write Call(task, …).")
    return checked
