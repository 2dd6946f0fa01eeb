"""The facts of a task's message: path, arguments, attempts, errors and result.

Used by the tasks backend, which returns them as the framework's TaskResult.
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from itertools import repeat
from typing import TYPE_CHECKING, Any, NamedTuple

from .message import CELERY, TASK, decode
from .message.typed_json import has_notes, plain_value
from .timing import moment
from .types import State
from .utils.error_text import stored_failures

if TYPE_CHECKING:
    from .models import Message

MAX_UNKNOWN_WORKERS = 10_000
"""Limits memory use if another program has written a huge delivery count."""

UNKNOWN_WORKER = "?"
"""Placeholder for a worker that is no longer known."""


class NotATask(ValueError):
    """The message is not a task, or the tasks backend did not write its body."""


class Status(StrEnum):
    """The status of a task, named as in the tasks framework."""

    READY = "READY"
    RUNNING = "RUNNING"
    FAILED = "FAILED"
    SUCCESSFUL = "SUCCESSFUL"


STATUSES: Mapping[str, Status] = {
    State.ACTIVE: Status.READY,
    State.SCHEDULED: Status.READY,
    State.DEFERRED: Status.READY,
    State.LOCKED: Status.RUNNING,
    State.COMPLETED: Status.SUCCESSFUL,
    State.DEAD_LETTERED: Status.FAILED,
}
"""The status of a task by the state of its message."""


class Failure(NamedTuple):
    """A failed attempt, or the reason why there was no attempt."""

    exception_class_path: str
    message: str
    traceback: str
    worker: str | None = None
    started_at: datetime | None = None
    failed_at: datetime | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class CallFacts:
    """The facts that are needed to run a message's task.

    `options` are the call's own options beyond the framework's, as the backend stored them.
    `args` and `kwargs` are plain JSON. If they have types that JSON lacks, `typed_call` is the
    stored document, and otherwise None.
    """

    args: list[Any]
    kwargs: dict[str, Any]
    typed_call: Any
    backend: str
    run_after: datetime | None
    options: dict[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskFacts(CallFacts):
    """All facts about a message's task. `worker_ids` has one entry per attempt, in order.

    `return_value` is plain JSON. If it has types that JSON lacks, `typed_result` is the stored
    document, and otherwise None.
    """

    id: str
    path: str
    queue: str
    priority: int
    status: Status
    enqueued_at: datetime | None
    started_at: datetime | None
    last_attempted_at: datetime | None
    finished_at: datetime | None
    worker_ids: list[str]
    errors: list[Failure]
    return_value: Any
    progress: Any
    typed_result: Any

    @property
    def attempts(self) -> int:
        """The number of attempts, including those before a redrive."""
        return len(self.worker_ids)


def is_task(message: Message) -> bool:
    """Return whether the message is a task."""
    return message.content_type == TASK


def shown_result(message: Message) -> Any:
    """Return the message's result; of Celery's record of a success, only the return value."""
    is_record = message.content_type == CELERY and isinstance(message.result, dict)
    return message.result.get("result") if is_record else message.result


def call_facts(message: Message) -> CallFacts:
    """Return the call that a task's message stores. Raises NotATask."""
    try:
        document = decode(bytes(message.body), message.content_type)
    except (ValueError, RecursionError) as error:
        raise NotATask(f"The body of {message} is not that of a task: {error}") from error
    call = plain_value(document)
    if not (
        is_task(message)
        and isinstance(call, dict)
        and isinstance(args := call.get("args"), list)
        and isinstance(kwargs := call.get("kwargs"), dict)
    ):
        raise NotATask(f"{message} is not a task: its content type is {message.content_type}")
    properties = _properties(message)
    run_after, options = _options(message, properties)
    return CallFacts(
        args=args,
        kwargs=kwargs,
        typed_call=None if call is document else document,
        backend=properties.get("backend", "default"),
        run_after=run_after,
        options=options,
    )


def task_facts(message: Message, call: CallFacts | None = None) -> TaskFacts:
    """Return all facts of a task's message; pass its `call` if it is known. Raises NotATask."""
    call = call or call_facts(message)
    failures = [_failure(error) for error in stored_failures(message.errors)]
    starts = [failure.started_at for failure in failures if failure.started_at]
    if message.locked_at:
        starts.append(message.locked_at)
    return TaskFacts(
        id=message.message_id or "",
        path=message.subject or "",
        args=call.args,
        kwargs=call.kwargs,
        queue=message.queue,
        backend=call.backend,
        priority=message.priority,
        run_after=call.run_after,
        options=call.options,
        status=STATUSES[message.state],
        enqueued_at=message.enqueued_at,
        started_at=starts[0] if starts else None,
        last_attempted_at=starts[-1] if starts else None,
        finished_at=message.finished_at,
        worker_ids=_worker_ids(message, failures),
        errors=[*failures, *_unattempted_end(message, failures)],
        return_value=plain_value(message.result),
        typed_call=call.typed_call,
        typed_result=message.result if has_notes(message.result) else None,
        # A claim does not read it, and a delivery does not need it.
        progress=vars(message).get("progress"),
    )


def _properties(message: Message) -> dict[str, str]:
    properties = {} if message.properties is None else message.properties
    if not (
        isinstance(properties, dict) and all(map(isinstance, properties.values(), repeat(str)))
    ):
        raise NotATask(f"The properties of {message} are not a mapping of texts")
    return properties


def _options(
    message: Message, properties: Mapping[str, str]
) -> tuple[datetime | None, dict[str, Any]]:
    """Return run_after and the options. `visible_at` is no substitute: a retry changes it."""
    at, written = properties.get("run_after"), properties.get("options")
    try:
        run_after = None if at is None else datetime.fromisoformat(at)
        options = {} if written is None else json.loads(written)
    except (ValueError, RecursionError) as error:
        raise NotATask(f"The properties of {message} are not those of a task: {error}") from error
    if not isinstance(options, dict):
        raise NotATask(f"The options of {message} are not a mapping")
    return run_after, options


def _failure(error: Mapping[str, Any]) -> Failure:
    message = error.get("message") or ""
    return Failure(
        exception_class_path=error.get("class") or "django_mqlite.exceptions.DeliveryFailed",
        message=message,
        traceback=error.get("traceback") or message,
        worker=error.get("worker"),
        started_at=moment(error.get("started_at") or 0),
        failed_at=moment(error.get("failed_at") or 0),
    )


def _worker_ids(message: Message, failures: Iterable[Failure]) -> list[str]:
    """Return a worker for each attempt. A message keeps only its last failures.

    A redrive resets the delivery count but keeps the errors.
    """
    known = [failure.worker or UNKNOWN_WORKER for failure in failures]
    if message.state in (State.LOCKED, State.COMPLETED):
        known.append(message.locked_by or UNKNOWN_WORKER)
    unknown = max(0, message.delivery_count - len(known))
    return [UNKNOWN_WORKER] * min(unknown, MAX_UNKNOWN_WORKERS) + known


def _unattempted_end(message: Message, failures: list[Failure]) -> list[Failure]:
    """Return the reason of a dead letter that no attempt explains, such as an expired TTL."""
    if message.state != State.DEAD_LETTERED:
        return []
    failed_at = failures[-1].failed_at if failures else None
    if failed_at and message.finished_at and message.dead_letter_reason != "CostTooHigh":
        # PostgreSQL reads its clock again when it writes the row.
        is_settled = message.dead_letter_reason not in ("Discarded", "TTLExpired")
        if abs(message.finished_at - failed_at) <= timedelta(seconds=30 if is_settled else 0):
            return []
    text = f"{message.dead_letter_reason}: {message.dead_letter_description or ''}"
    kind = "Discarded" if message.dead_letter_reason == "Discarded" else "DeadLettered"
    return [
        Failure(
            exception_class_path=f"django_mqlite.exceptions.{kind}",
            message=text,
            traceback=text,
            failed_at=message.finished_at,
        )
    ]
