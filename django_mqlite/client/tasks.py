"""Call the project's tasks by name, and get or wait for their results."""

import math
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, fields
from secrets import token_hex
from typing import Any, Self

from ..exceptions import Restorable
from ..message import encode_json
from ..timing import Duration, milliseconds
from .transport import LONGEST_WAIT, OWN_SERVICE, Transport


class TaskFailed(Restorable):
    """The task has failed for good. `error_class` is the dotted path of its last exception."""

    def __init__(self, task: str, id: str, error_class: str) -> None:
        self.task = task
        self.id = id
        self.error_class = error_class
        super().__init__(f"Task {task} ({id}) failed with {error_class}.")


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskResult:
    """The state of a call when it was read. `status` is READY, RUNNING, SUCCESSFUL or FAILED."""

    id: str
    task: str
    status: str
    error_class: str
    """The dotted path of the last exception if the task has failed, or else ""."""
    attempts: int
    progress: Any
    """None, or the `fraction` and the `text` that the task has set."""
    _return_value: Any = field(repr=False)
    _transport: Transport = field(repr=False, compare=False)

    @classmethod
    def of(cls, document: Mapping[str, Any], transport: Transport) -> Self:
        """Return the result in the broker's answer."""
        public = {f.name: document[f.name] for f in fields(cls) if not f.name.startswith("_")}
        return cls(**public, _return_value=document["return_value"], _transport=transport)

    @property
    def is_finished(self) -> bool:
        """True if the task has succeeded or has failed for good."""
        return self.status in ("SUCCESSFUL", "FAILED")

    @property
    def return_value(self) -> Any:
        """The task's return value. Raises TaskFailed, or ValueError if it has not finished."""
        if self.status == "FAILED":
            raise TaskFailed(self.task, self.id, self.error_class)
        if not self.is_finished:
            raise ValueError(f"Task {self.task} has not finished: use the result of wait().")
        return self._return_value

    def wait(self, timeout: Duration | None = None) -> TaskResult:
        """Return the finished result, successful or not.

        Raises TimeoutError after `timeout`, a timedelta or seconds; the task is not canceled.
        """
        seconds = math.inf if timeout is None else milliseconds(timeout, "timeout") / 1000
        ends_at = time.monotonic() + seconds
        result = self
        while not result.is_finished:
            left = max(ends_at - time.monotonic(), 0.0)
            result = _get(self._transport, self.id, min(left, LONGEST_WAIT))
            if not result.is_finished and time.monotonic() >= ends_at:
                raise TimeoutError(
                    f"Task {self.task} ({self.id}) is still {result.status} after {seconds:g} s."
                )
        return result


class TaskCalls:
    """The procedures for tasks. They need a key with the right `call` on the task."""

    transport: Transport

    def call(
        self,
        task: str,
        args: Iterable[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
        *,
        delay: Duration = 0,
        idempotency_key: str = "",
    ) -> TaskResult:
        """Enqueue the task with this dotted path and JSON arguments; return its result so far.

        For 24 hours, the same call with the same `idempotency_key` returns the first one's result.
        The default is a random key, so a retry after a lost answer never runs the task twice.
        Raises OutcomeUnknown if no retry is answered either. With your own key, it raises
        Unreachable instead, and you can repeat the call.
        """
        if isinstance(args, str | bytes | Mapping) or not isinstance(args, Iterable):
            raise TypeError(f"args must be a list of arguments, not {type(args).__name__}")
        arguments = {"args": list(args), "kwargs": dict(kwargs or {})}
        for name, value in arguments.items():
            encode_json(value, name)  # json.dumps() would change some values without an error
        request = {
            "task": task,
            **arguments,
            "delay_ms": milliseconds(delay, "delay"),
            "idempotency_key": idempotency_key or token_hex(16),
        }
        answer = self.transport.call(
            OWN_SERVICE + "CallTask",
            request,
            expect="attempts",
            caller_may_repeat=bool(idempotency_key),
        )
        return TaskResult.of(answer, self.transport)

    def get_result(self, id: str) -> TaskResult:
        """Return the result with this id. Raises BrokerError with the code "not_found"."""
        return _get(self.transport, id, 0)


def _get(transport: Transport, id: str, seconds: float) -> TaskResult:
    request = {"id": id, "wait_time_ms": math.ceil(seconds * 1000)}
    answer = transport.call(OWN_SERVICE + "GetTaskResult", request, expect="attempts", wait=seconds)
    return TaskResult.of(answer, transport)
