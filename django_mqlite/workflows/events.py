"""Reach a run from outside: send it an event, or cancel it."""

from functools import partial
from typing import Any

from asgiref.sync import sync_to_async

from ..queue.support.decorator import operation
from ..task_backend.eager import resume_when_committed
from ..transactions import after_commit, write_transaction
from .recovery.cancellation import store_cancel
from .recovery.redrives import has_ended
from .recovery.resuming import cancel_and_resume
from .runs import run_of
from .steps.inbox import add_event
from .store import steps_of
from .sweep import sweep_promptly
from .validation import checked_name
from .values import encoded_input


def send(run: Any, name: str, value: Any = None, *, append: bool = False) -> bool:
    """Send an event to a run, given by its id or its result, in the caller's transaction.

    It may arrive before the run waits for it, or while a failed run can be resumed. Only the first
    event of a name counts; with `append`, later ones are kept for `flow.receive()`. Returns False
    if the event is not stored. Raises TypeError or ValueError for an invalid argument.
    """
    name = checked_name(name)
    if (message := run_of(run)) is None:
        return False
    stored = encoded_input(message, value, f"The event {name!r}", name="the value")
    if is_stored := store_event(str(message._state.db), message.pk, name, stored, append=append):
        resume_when_committed(message)
    return is_stored


async def asend(run: Any, name: str, value: Any = None, *, append: bool = False) -> bool:
    """Run send() from a coroutine; the arguments, result and errors are the same."""
    return await sync_to_async(send)(run, name, value, append=append)


def cancel(run: Any, *, resume: bool = False) -> bool:
    """Cancel a run or a batch in the caller's transaction; return False if it is too late for that.

    Work that has begun ends first. The run then raises Cancelled at its current wait or its next
    step, or succeeds if no step is left. Until it has raised, another call returns False.
    A failed or discarded run keeps the request until it is resumed. With `resume`, that happens
    at once, unless the run is in doubt; a failed step is not repeated, except in a compensation.
    """
    store = cancel_and_resume if resume else store_cancel
    if (message := run_of(run)) is None or not store(str(message._state.db), message.pk):
        return False
    resume_when_committed(message)
    return True


async def acancel(run: Any, *, resume: bool = False) -> bool:
    """Run cancel() from a coroutine; the arguments, result and errors are the same."""
    return await sync_to_async(cancel)(run, resume=resume)


@operation(retries=True)
def store_event(using: str, run: int, name: str, value: str, *, append: bool = False) -> bool:
    """Do what send() does, given the run's sequence number and the value as JSON."""
    with write_transaction(using) as (connection, now):
        if has_ended(using, run):
            return False
        steps = steps_of(connection)
        ordinal = steps.send(run, name, value, now=now)
        if ordinal == 0:
            add_event(steps, run, name, None, now=now)
        elif ordinal is None:
            if (step := steps.find(run, name)) and step.kind != "wait":
                raise ValueError(
                    f"Step {name!r} is a {step.kind}, which takes no event: send to a flow.wait(), "
                    "or use one of the events of a flow.receive()."
                )
            if not (append and add_event(steps, run, name, value, now=now)):
                return False
        after_commit(using, partial(sweep_promptly, using, [run]))
    return True
