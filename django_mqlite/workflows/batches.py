"""A batch: a run whose children are enqueued together with it, and whose function is a callback."""

from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import cached_property, partial
from typing import Any

from asgiref.sync import sync_to_async
from django.db import connections

from ..handlers import Handler
from ..message.task_properties import workflow_role
from ..models import Message
from ..queue.delivery.under_lease import retrying
from ..queue.sending.enqueue import prepare_destination
from ..queue.support.decorator import operation
from ..task_backend import Call, MqliteTaskResult
from ..task_backend.from_messages import unchecked_task
from ..task_backend.many import checked_calls, results_of, store_drafts
from ..task_backend.options import options_of
from ..task_backend.results import new_result_id
from ..task_backend.runner import Role
from ..transactions import write_transaction
from ..types import NewMessage
from .exceptions import Cancelled, StepOutcome
from .journal import Journal, retrying_database_errors
from .steps.children import Children, drafts_of, listed
from .steps.gathers import join
from .store import BATCH, Counts, Row, steps_of
from .validation import require_app
from .values import outcome_of


class Batch:
    """The members of a batch: their `total`, and how many `succeeded`, `failed` or are `pending`.

    It is `result.batch` of a batch, and `context.batch` of its callback and its members. A member
    queries the counts when it first reads them, so an async member needs sync_to_async().
    """

    def __init__(self, message: Message) -> None:
        self._message = message
        self._using = str(message._state.db)

    def __repr__(self) -> str:
        return f"<Batch: {self.succeeded} succeeded, {self.failed} failed, {self.pending} pending>"

    @cached_property
    def _step(self) -> tuple[int, str]:
        return self._message.pk, BATCH

    @cached_property
    def _counts(self) -> Counts:
        steps = steps_of(connections[self._using])
        return retrying(self._message, lambda: steps.counts(*self._step))

    @property
    def total(self) -> int:
        return sum(self._counts)

    @property
    def succeeded(self) -> int:
        return self._counts.done

    @property
    def failed(self) -> int:
        return self._counts.failed

    @property
    def pending(self) -> int:
        return self._counts.open

    def outcomes(self) -> list[StepOutcome]:
        """Return the outcomes of the members that have ended, in the order of the calls."""
        steps = steps_of(connections[self._using])
        rows = retrying(self._message, lambda: steps.children(*self._step))
        return [outcome_of(row) for row in map(self._as_seen, rows) if row.state != "open"]

    def _as_seen(self, member: Row) -> Row:
        return member

    async def aoutcomes(self) -> list[StepOutcome]:
        """Call outcomes() from async code."""
        return await sync_to_async(self.outcomes)()

    def add(self, calls: Iterable[Call]) -> None:
        """Add members, which are enqueued in the transaction that completes the current member."""
        raise TypeError(
            "Only a running member can add to its batch, and only until it returns. A workflow "
            "uses flow.gather(), and other code a new batch()."
        )


class EndedBatch(Batch):
    """The batch of a running callback, which must not miss a failure that is being retried."""

    def _as_seen(self, member: Row) -> Row:
        is_retried = member.state == "open"
        return (
            member._replace(state="failed", value='{"reason": "Retried"}') if is_retried else member
        )


def _counted(members: Batch) -> Batch:
    """Return the batch of a callback with its counts read, because a coroutine cannot query."""
    _ = members.total
    return members


def batch[R](calls: Iterable[Call], *, then: Call[R] | None = None) -> MqliteTaskResult[R]:
    """Enqueue the calls in the caller's transaction, and run `then` once all of them have ended.

    Returns the TaskResult of `then`, whose `batch` has the counts. The callback also runs if there
    are no calls or some have failed. Raises the errors of enqueue(), and then stores nothing.
    """
    require_app("batch()")
    members = Children(given := listed(calls), "batch()")
    (then,) = checked_calls([_without_callback(given) if then is None else then], "batch(then=…)")
    if then.task.run_after is not None:
        raise ValueError("batch(then=…) cannot have a run_after: use a workflow with flow.sleep().")
    (draft,) = drafts_of([then], "batch", "batch(then=…)")
    if draft.unique_key:
        raise ValueError(
            f"batch(then=…) cannot be unique, because another call of {then.task.name}() would "
            "keep the members from being stored: use .using(unique=False), or a unique workflow."
        )
    prepare_destination(Message.objects)
    message = _store(Message.objects.database, draft, members)
    if not message.duplicate:
        members.announce()
    result: MqliteTaskResult[R] = results_of([then], [message])[0]
    if result.batch is None and not message.duplicate:
        object.__setattr__(result, "batch", _counted(Batch(message)))
    return result


async def abatch[R](calls: Iterable[Call], *, then: Call[R] | None = None) -> MqliteTaskResult[R]:
    """Run batch() from a coroutine; the arguments, result and errors are the same."""
    return await sync_to_async(batch)(calls, then=then)


@operation(retries=True)
def _store(using: str, draft: NewMessage, members: Children) -> Message:
    with write_transaction(using) as (connection, now):
        (message,) = store_drafts(Message.objects.db_manager(using), [draft])
        if not message.duplicate:
            steps = steps_of(connection)
            steps.reach(message.pk, Row(BATCH, "gather", "open", ordinal=1, started_at=now))
            if members:
                members.store(using, message, BATCH, now=now)
                steps.park(message.pk)
    return message


def _end() -> None:
    """End a batch that has no callback."""


_end.__name__ = _end.__qualname__ = "end_of_batch"
end_of_batch = unchecked_task(
    func=_end, takes_context=False, priority=0, queue_name="default", backend="default"
)
"""Not checked here, because a project need not have this queue or this backend."""


def _without_callback(calls: Any) -> Call:
    """Return a callback that does nothing, in the queue of the first call."""
    first = calls[0].task if calls else end_of_batch
    group = options_of(first).group_id and new_result_id()  # the queue may require one
    return Call(
        replace(end_of_batch, queue_name=first.queue_name, backend=first.backend, group_id=group)
    )


def batch_of(message: Message) -> Batch | None:
    """Return the batch whose callback the message is, or None."""
    return _counted(Batch(message)) if workflow_role(message.properties) == "batch" else None


def as_callback(handler: Handler, message: Message) -> Handler:
    """Return the handler of a task, extended for the callback of a batch."""
    members = EndedBatch(message)
    function: Callable[..., object] = handler.function
    return replace(
        handler,
        function=partial(function, role=Role(batch=members)),
        precondition=partial(_may_call_back, message, members),
    )


@retrying_database_errors()
def _may_call_back(message: Message, members: Batch) -> bool:
    """Return whether all members have ended; if not, suspend the batch again. Raises Cancelled."""
    journal = Journal(message)
    step = journal.retrying(partial(journal.steps.find, message.pk, BATCH))
    if step is not None and step.state == "done" and Batch(message).pending:  # they were retried
        step = journal.reopen(step)
    if step is not None and step.state == "open":
        step = join(journal, step)
        if step.state == "open":
            journal.suspend(step)
            return False
    if step is not None and step.state == "cancelled":
        raise Cancelled(BATCH)
    _counted(members)
    return True
