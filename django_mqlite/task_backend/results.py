"""The TaskResult and the TaskContext of this backend."""

import json
import os
from collections.abc import AsyncIterable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, Any, Protocol, Self, SupportsFloat, TypedDict, cast, overload

from asgiref.sync import sync_to_async
from django.core.exceptions import SynchronousOnlyOperation
from django.db import Error, connections
from django.tasks import TaskResultStatus, task_backends
from django.tasks.base import TASK_REFRESH_ATTRS

from .. import timing
from ..extensions.tasks import extension_for
from ..message import TASK
from ..message.task_properties import WORKFLOW_ROLE
from ..message.typed_json import plain_value
from ..queue.lookup import message_of_task, own_task
from ..queue.support.base import get_model
from ..recurrence import schedule_of
from ..utils.local_time import project_time
from .calls import Call
from .compat import AnyContext, AnyResult, AnyTask, TaskResultDoesNotExist
from .spellings import CONTEXT_ATTRIBUTES, RESULT_ATTRIBUTES, advising_getattr
from .values import StoredValue, decoded
lazy from ..loops import Loop
lazy from ..types import AttemptLog
lazy from ..worker.running import middleware
lazy from . import waiting

if TYPE_CHECKING:
    from ..models import Message


class BatchLike(Protocol):
    """The Batch of the workflows app. Annotations use Any for its absence, which needs no check."""

    @property
    def total(self) -> int: ...
    @property
    def succeeded(self) -> int: ...
    @property
    def failed(self) -> int: ...
    @property
    def pending(self) -> int: ...

    def outcomes(self) -> list[Any]: ...
    async def aoutcomes(self) -> list[Any]: ...
    def add(self, calls: Iterable[Call]) -> None: ...


class Progress(TypedDict):
    fraction: float | None
    text: str
    updated_at: int


@dataclass(frozen=True, slots=True, kw_only=True)
class MqliteTaskResult[R = Any](AnyResult):  # type: ignore[misc]  # the stub is not frozen
    """A TaskResult with the `progress` that the task has set, and the counts of a `batch`.

    `progress` is None, or a dict with `fraction`, `text` and `updated_at` in epoch milliseconds.
    The fraction is None during a loop whose length is unknown.
    """

    progress: Progress | None = None
    batch: BatchLike | Any = None
    _first_queue: str | None = field(default=None, compare=False, repr=False)
    _finished: Message | None = field(default=None, compare=False, repr=False)
    """The message in a result for task_finished, because its row may be gone."""

    if TYPE_CHECKING:  # without django-stubs, type checkers may not know the base class
        id: str
        enqueued_at: datetime | None
        started_at: datetime | None
        finished_at: datetime | None

        @property
        def is_finished(self) -> bool: ...
        @property
        def attempts(self) -> int: ...

    else:  # type checkers keep reporting these mistakes
        __getattr__ = advising_getattr("A task's result", RESULT_ATTRIBUTES)

    def __post_init__(self) -> None:
        """Skip the framework's conversion of the arguments, which have been read from JSON."""

    @property
    def return_value(self) -> R:
        """The value that the task returned. Raises ValueError unless the task has succeeded."""
        value = super(MqliteTaskResult, self).return_value
        return cast(R, value.value if isinstance(value, StoredValue) else value)

    def refresh(self) -> None:
        """Read the result again."""
        if (message := self._lookup()) is None:
            raise TaskResultDoesNotExist(self.id)
        self._copy(_result_of(message))

    async def arefresh(self) -> None:
        """Call refresh() from async code."""
        await sync_to_async(self.refresh)()

    def wait(self, timeout: timing.Duration | None = None) -> Self:
        """Wait until the task has succeeded or failed permanently; update and return this result.

        Raises TimeoutError after `timeout`, which does not stop the task; TransactionRefused inside
        a transaction on the queue's database; and TaskResultDoesNotExist if the task was deleted or
        pruned, or has succeeded with a RESULT_TTL of 0.

        With EAGER, and in a test that has no worker, this runs the task and the messages ahead of
        it in its queue. It skips backoff and debounce, and moves a FakeClock to a run_after within
        the timeout. For a workflow or a batch, it also runs the children, and moves a FakeClock
        through waits.
        """
        self._waiting(timeout).wait()
        return self

    async def await_finished(self, timeout: timing.Duration | None = None) -> Self:  # noqa: ASYNC109
        """Wait as wait() does, in async code. Waiting needs no thread, and can be cancelled."""
        await self._waiting(timeout).await_finished()
        return self

    def _waiting(self, timeout: timing.Duration | None) -> waiting.Waiting:
        return waiting.Waiting(
            self,
            timeout,
            backend=task_backends[self.backend],
            update=lambda message: self._copy(_result_of(message)),
        )

    def logs(self) -> list[AttemptLog]:
        """Read the log of each attempt, the first one first; `str()` of a log is its text.

        Failed attempts have lines, and with `keep_log=True` also the successful one. A call keeps
        its last 20 failures. Raises TaskResultDoesNotExist if it is no longer stored.
        """
        if message := self._message():
            stored = type(message).unscoped.using(message._state.db).filter(pk=message.pk)
            message = stored.defer("body", "result").first()
        if message is None:
            raise TaskResultDoesNotExist(self.id)
        return message.logs()

    async def alogs(self) -> list[AttemptLog]:
        """Call logs() from async code."""
        return await sync_to_async(self.logs)()

    def cancel(self) -> bool:
        """Delete the call unless it has started; return False if it has, or is no longer stored.

        It joins the caller's transaction. Afterwards, the call has no result, and a batch or a
        workflow that waits for it counts it as failed.
        Raises TypeError for a batch, whose tasks would still run.
        """
        message = self._message()
        if message is not None and (message.properties or {}).get(WORKFLOW_ROLE) == "batch":
            raise TypeError("To cancel a batch, use django_mqlite.workflows.cancel(result.id).")
        return message is not None and type(message).unscoped.cancel(message.pk, if_ready=True)

    async def acancel(self) -> bool:
        """Call cancel() from async code."""
        return await sync_to_async(self.cancel)()

    def discard(self) -> bool:
        """Make the task fail and update this result; return False if the task has already ended.

        The task fails with the error Discarded, and can be retried. If it is running, a coroutine
        is cancelled; a function runs on, sees `context.should_stop`, and its result is ignored.
        A workflow's run skips its compensation, unlike after workflows.cancel().
        """
        if (message := self._message()) is None:
            return False
        is_discarded = type(message).unscoped.discard(message.pk)
        if message := self._lookup():
            self._copy(_result_of(message))
        return is_discarded

    async def adiscard(self) -> bool:
        """Call discard() from async code."""
        return await sync_to_async(self.discard)()

    @contextmanager
    def restore_context(self) -> Iterator[None]:
        """Run the block inside the call's middleware, for example with its language and tenant.

        Receivers of task_finished need this, because they run outside the middleware.
        Raises the errors of the middleware. Outside that signal, it reads the call from the
        database, and raises TaskResultDoesNotExist if the call is no longer stored.
        """
        if (message := getattr(self, "_finished", None) or self._message()) is None:
            raise TaskResultDoesNotExist(self.id)
        wrappers = middleware.Wrappers(message)
        with wrappers.stack:
            wrappers.enter()
            yield

    def _lookup(self) -> Message | None:
        return message_of_task(get_model("Message").objects.database, self.id, self.task.queue_name)

    def _message(self) -> Message | None:
        message = self._lookup()
        return message if message and self._is_same_call(_result_of(message)) else None

    def _is_same_call(self, current: MqliteTaskResult) -> bool:
        """Return False for a call that was enqueued in another queue with the same message_id."""
        own = self._first_queue or self.task.queue_name
        is_same_queue = current.task.queue_name == self.task.queue_name
        return is_same_queue or current._first_queue in (None, own)

    def _copy(self, current: MqliteTaskResult) -> None:
        """Update this result, including the arguments, which a debounced repeat replaces."""
        if not self._is_same_call(current):
            raise TaskResultDoesNotExist(self.id)
        for name in (*TASK_REFRESH_ATTRS, "progress", "batch", "args", "kwargs"):
            object.__setattr__(self, name, getattr(current, name))


def new_result_id() -> str:
    """Return a version 7 UUID (RFC 9562): the time in milliseconds, then 74 random bits.

    Consecutive ids are neighbors in the index; random ones would each change a different page.
    """
    time, chance = f"{timing.now_ms():012x}", os.urandom(10)
    digits, variant = chance.hex(), "89ab"[chance[-1] % 4]
    return f"{time[:8]}-{time[8:]}-7{digits[:3]}-{variant}{digits[3:6]}-{digits[6:18]}"


_decoder = json.JSONDecoder()  # json.loads() would take twice as long, to search for white space


def new_result(message: Message, task: AnyTask, backend: str) -> MqliteTaskResult:
    """Return the TaskResult of a message that was just stored, which has no history to read."""
    document, _ = _decoder.raw_decode(bytes(message.body).decode())
    call = plain_value(document)
    result = MqliteTaskResult(
        task=task,
        id=message.message_id or "",
        status=TaskResultStatus.READY,
        enqueued_at=project_time(message.enqueued_at),
        started_at=None,
        last_attempted_at=None,
        finished_at=None,
        args=call["args"],
        kwargs=call["kwargs"],
        backend=backend,
        errors=[],
        worker_ids=[],
    )
    if call is not document:
        restore_arguments(result, document)
    return result


def restore_arguments(result: MqliteTaskResult, document: Any) -> None:
    """Give the arguments their types, without a query."""
    with suppress(Exception):  # a result stays readable, with plain values, in other code
        call = decoded(document, load_models=False)
        for name in ("args", "kwargs"):
            object.__setattr__(result, name, call[name])


@dataclass(frozen=True, slots=True, kw_only=True)
class MqliteTaskContext(AnyContext):  # type: ignore[misc]  # the stub is not frozen
    """A TaskContext with progress, loops that resume, a schedule's tick and a request to stop."""

    message: Message
    _batch: BatchLike | None = field(default=None, repr=False, compare=False)
    _queue_limit: int = field(default=0, repr=False, compare=False)

    if TYPE_CHECKING:

        @property
        def attempt(self) -> int: ...

    else:
        __getattr__ = advising_getattr("A task's context", CONTEXT_ATTRIBUTES)

    @property
    def scheduled_for(self) -> datetime | None:
        """The time of the schedule's tick in UTC, or None if no schedule has enqueued the call.

        Retries keep it. If the schedule was run by hand, it is the time of that request.
        """
        properties = self.message.properties
        tick = schedule_of(properties) and properties["scheduled_for"]
        return datetime.fromisoformat(tick) if tick else None

    @property
    def is_last_attempt(self) -> bool:
        """True if this attempt reaches the `max_attempts` of the call, its task or its queue."""
        limit = self.message.max_delivery_count or self._queue_limit or limit_of_queue(self.message)
        return self.message.delivery_count >= limit

    @property
    def should_stop(self) -> bool:
        """True once this attempt should end; if the task has read True, its result is ignored."""
        return self.message.delivery.reveal_loss()

    @property
    def batch(self) -> BatchLike | Any:
        """The Batch that this task belongs to as a member or the callback, or None."""
        return self._batch

    @overload
    def iterate[T](
        self,
        items: Iterable[T] | AsyncIterable[T],
        *,
        size: None = None,
        atomic: bool = False,
        name: str | None = None,
    ) -> Loop[T]: ...

    @overload
    def iterate[T](
        self,
        items: Iterable[T] | AsyncIterable[T],
        *,
        size: int,
        atomic: bool = False,
        name: str | None = None,
    ) -> Loop[list[T]]: ...

    def iterate(
        self,
        items: Iterable[Any] | AsyncIterable[Any],
        *,
        size: int | None = None,
        atomic: bool = False,
        name: str | None = None,
    ) -> Loop[Any]:
        """Return a loop over the items that a later attempt continues at the unfinished one.

        Run it with `for`, `async for` or `.each(function)`; with `atomic=True`, only the last form
        works, and each item commits with the position. A query set resumes by primary key, and any
        other iterable by index. `size`, at most 10,000, yields lists. `name` identifies a loop
        that is not the same one in each attempt. A shutdown, a pause or a discard stops it between
        two items. Raises TypeError or ValueError for items that cannot be resumed.
        """
        return Loop(self.message, items, size=size, atomic=atomic, name=name)

    def set_progress(self, fraction: SupportsFloat, text: object = "") -> None:
        """Record how much of the work is done, as Message.set_progress() does."""
        self.message.set_progress(fraction, text)

    async def aset_progress(self, fraction: SupportsFloat, text: object = "") -> None:
        """Call set_progress() from async code."""
        await self.message.aset_progress(fraction, text)


def limit_of_queue(message: Message) -> int:
    """Read the `max_attempts` of the message's queue.

    The query runs in another thread if the caller is a coroutine, or its connection is unusable.
    """
    queues = get_model("Queue").objects.using(message._state.db).filter(name=message.queue)
    read = queues.values_list("max_delivery_count", flat=True).first
    with suppress(SynchronousOnlyOperation, Error):
        return read() or 0
    with ThreadPoolExecutor(1) as thread:
        limit = thread.submit(read)
        thread.submit(connections.close_all)
    return limit.result() or 0


def stored_result(task: AnyTask, id: str) -> MqliteTaskResult:
    """Return the result with this id, from the task's own queue if several queues have one."""
    return _of_own_queue(task, task.get_backend().get_result(id))


async def astored_result(task: AnyTask, id: str) -> MqliteTaskResult:
    """Call stored_result() from async code."""
    return await sync_to_async(_of_own_queue)(task, await task.get_backend().aget_result(id))


def _of_own_queue(task: AnyTask, result: Any) -> MqliteTaskResult:
    is_elsewhere = (
        isinstance(result, MqliteTaskResult) and result.task.queue_name != task.queue_name
    )
    if is_elsewhere and (
        message := own_task(get_model("Message").objects.database, result.id, task.queue_name)
    ):
        return _result_of(message)
    return cast(MqliteTaskResult, result)


def _result_of(message: Message) -> MqliteTaskResult:
    extension: Any = extension_for(TASK)  # the conversion imports this module
    return cast(MqliteTaskResult, extension.readable_result(message))
