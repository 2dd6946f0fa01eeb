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
    calls = _checked_calls(calls)
    if not all(isinstance(call.task.get_backend(), MqliteBackend) for call in calls):
        return [call.task.enqueue(*call.args, **call.kwargs) for call in calls]
    return _enqueue_calls(calls)


async def aenqueue_tasks(calls: Iterable[Call]) -> list[Any]:
    """Run enqueue_tasks() from a coroutine; the arguments, result and errors are the same."""
    return await sync_to_async(enqueue_tasks, thread_sensitive=True)(calls)


def _enqueue_calls(calls: Sequence[Call]) -> list[Any]:
    manager = message_manager()
    drafts: dict[str, dict[int, NewMessage]] = {}
    drafters: dict[int, Drafter] = {}
    has_middleware = bool(get_settings().middleware)
    for index, call in enumerate(calls):
        task = call.task
        if id(task) not in drafters:
            drafters[id(task)] = _backend_of(call).drafter(task)
            check_dedup_window(manager, task)
        draft = drafters[id(task)](call.args, call.kwargs)
        if has_middleware:  # before the transaction, which may be repeated
            draft = with_middleware_properties(draft)
        drafts.setdefault(task.queue_name, {})[index] = draft
    messages = _store(without_middleware(manager), drafts)
    results = [
        _backend_of(call).stored_results(manager, call.task, [messages[index]])[0]
        for index, call in enumerate(calls)
    ]
    if eager := [results[index] for index, call in enumerate(calls) if _backend_of(call).eager]:
        run_when_committed(manager.database, eager)
    return results


@verb(retries=True)
def _store(
    manager: "MessageManager[Message]", drafts: dict[str, dict[int, NewMessage]]
) -> "dict[int, Message]":
    messages: dict[int, Message] = {}
    with write_transaction(manager.database):
        for queue, by_index in drafts.items():
            stored = without_conflicts(manager.enqueue_many(queue, by_index.values()))
            messages.update(zip(by_index, stored, strict=True))
    return messages


def _backend_of(call: Call) -> MqliteBackend:
    return call.task.get_backend()  # type: ignore[no-any-return]


def _checked_calls(calls: object) -> list[Call]:
    if not isinstance(calls, Iterable):
        raise TypeError(f"enqueue_tasks() takes a list of Call objects, not {safe_repr(calls)}")
    checked = list(calls)
    for call in checked:
        if not isinstance(call, Call):
            raise TypeError(
                "enqueue_tasks() takes objects of django_mqlite.task_backend.Call, not "
                f"{safe_repr(call)}"
            )
        if call.task is None:
            raise TypeError("enqueue_tasks() needs the task of each call: write Call(task, …).")
    return checked
