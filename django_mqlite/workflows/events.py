"""Reach a run from outside: send it an event, or cancel it."""

from functools import partial
from typing import Any
from uuid import UUID

from asgiref.sync import sync_to_async

from ..models import Message
from ..task_backend import ReturnValueRefused
from ..task_backend.eager import resume_when_committed
from ..task_backend.results import shared_backend
from ..task_backend.runner import encoded_value
from ..transactions import after_commit, write_transaction
from ..utils.foreign_code import safe_repr
from ..verbs.support.decorator import verb
from .runs import is_run
from .store import steps_of
from .sweep import sweep_promptly
from .validation import checked_name, require_app


def send(run: Any, name: str, value: Any = None) -> bool:
    """Send an event to a run, given by its id or its result, in the caller's transaction.

    It may arrive before the run waits for it. Returns False if the run has ended, or if the wait
    has ended or already has an event. Raises TypeError or ValueError for an invalid argument.
    """
    name = checked_name(name)
    if (message := _run_of(run)) is None:
        return False
    typed = shared_backend(message.properties.get("backend", "default")).conversion.typed
    try:
        encoded = encoded_value(value, typed=typed, name="the value")
    except ReturnValueRefused as error:
        raise TypeError(f"The event {name!r} cannot be stored: {error.description}") from error
    if is_stored := store_event(str(message._state.db), message.pk, name, encoded):
        resume_when_committed(message)
    return is_stored


async def asend(run: Any, name: str, value: Any = None) -> bool:
    """Run send() from a coroutine; the arguments, result and errors are the same."""
    return await sync_to_async(send)(run, name, value)


def cancel(run: Any) -> bool:
    """Cancel a run or a batch in the caller's transaction; return False if it is too late for that.

    Its open children are discarded, and it raises Cancelled at its current wait or its next step.
    A run that has no step left still succeeds. Only the first call returns True.
    """
    if (message := _run_of(run)) is None or not store_cancel(str(message._state.db), message.pk):
        return False
    resume_when_committed(message)
    return True


async def acancel(run: Any) -> bool:
    """Run cancel() from a coroutine; the arguments, result and errors are the same."""
    return await sync_to_async(cancel)(run)


@verb(retries=True)
def store_event(using: str, run: int, name: str, value: str) -> bool:
    """Do what send() does, given the run's sequence number and the value as JSON."""
    with write_transaction(using) as (connection, now):
        steps = steps_of(connection)
        if steps.send(run, name, value, now=now):
            after_commit(using, partial(sweep_promptly, using, [run]))
            return True
        if (step := steps.find(run, name)) and step.kind != "wait":
            raise ValueError(
                f"Step {name!r} is a {step.kind}, which takes no event: send to a flow.wait()."
            )
    return False


@verb(retries=True)
def store_cancel(using: str, run: int) -> bool:
    """Do what cancel() does, given the run's sequence number."""
    with write_transaction(using) as (connection, now):
        if is_stored := steps_of(connection).request_cancel(run, now=now):
            after_commit(using, partial(sweep_promptly, using, [run]))
    return is_stored


def _run_of(run: Any) -> Message | None:
    """Return the message of a run, or None if it has been deleted."""
    require_app("Sending to a run or cancelling it")
    run_id = getattr(run, "id", run)
    if not isinstance(run_id, str | UUID):
        raise TypeError(f"run must be a TaskResult or its id, not {safe_repr(run)}")
    queue = getattr(getattr(run, "task", None), "queue_name", None)
    message = Message.objects.of_task(str(run_id), queue)
    if message is not None and not is_run(message):
        raise ValueError(
            f"{run_id} is a call of {message.subject}, which is neither a @workflow nor a batch. "
            "To stop an ordinary task, use result.discard()."
        )
    return message
