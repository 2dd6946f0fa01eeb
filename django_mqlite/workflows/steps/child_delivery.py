"""The delivery of a child: keep its value, store the siblings that it adds, and wake its run."""

from asyncio import Task, current_task
from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import cached_property, partial
from typing import Any, Self, cast

from asgiref.sync import sync_to_async
from django.db import connections

from ...exceptions import Reject
from ...handlers import Handler
from ...message.task_properties import WORKFLOW_ROLE
from ...models import Message
from ...operations.causes import DISCARDED
from ...queue.delivery.late_returns import accept_late_return
from ...queue.delivery.settle import Settlement
from ...queue.delivery.under_lease import commit, settle_in_transaction
from ...task_backend import Call
from ...task_backend.runner import Role
from ...types import Completion, HandlerResult, State
from ..batches import Batch
from ..exceptions import WorkflowError
from ..journal import retrying_database_errors
from ..recovery.claimed_children import stopped_children
from ..recovery.doubts import record_interruption
from ..store import steps_of
from ..sweep import discard_unstarted, wake_parents
from ..validation import as_misuse
from ..values import encoded_result
from .children import MAX_CHILDREN, Children


class Member(Batch):
    """The `context.batch` of a child, which collects the siblings that the child adds."""

    def __init__(self, message: Message) -> None:
        super().__init__(message)
        self.siblings: list[Children] = []
        self._can_add = message.properties[WORKFLOW_ROLE] == "child"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *details: object) -> None:
        self._can_add = False

    @cached_property
    def _step(self) -> tuple[int, str]:
        parent = steps_of(connections[self._using]).parent(self._message.pk)
        return (0, "") if parent is None else parent[:2]

    def add(self, calls: Iterable[Call]) -> None:
        if not self._can_add:
            super().add(calls)
        if (loops := self._message.delivery.progress.loops) and loops.current:
            raise WorkflowError(
                "batch.add() cannot be called in a loop of iterate(): its calls are stored only "
                "when the task succeeds, so those of an interrupted attempt would be lost."
            )
        self.siblings.append(Children(calls, "batch.add()", beside=sum(map(len, self.siblings))))


def prepare_retry(child: Message) -> bool:
    """Record an interruption before a later attempt of the child. It is a precondition."""
    record_interruption(child)
    return True


def as_member(handler: Handler) -> Handler:
    """Return the handler of a task, extended for a child."""
    run = _arun if handler.is_async else _run_atomic if handler.atomic else _run
    return replace(handler, function=partial(run, handler.function))


def _run_atomic(function: Any, message: Message) -> HandlerResult:
    """Check the run again on SQLite, where the child may have waited long for the write lock."""
    using = str(message._state.db)
    if connections[using].vendor == "sqlite" and stopped_children(using, [message]):
        raise Reject(DISCARDED, "its run was stopped before it began")
    return _run(function, message)


def _run(function: Any, message: Message) -> HandlerResult:
    with Member(message) as member:
        result = function(message, role=Role(member, partial(encoded_result, message)))
    accept_late_return(message)
    return _finish(message, result, member.siblings)


async def _arun(function: Any, message: Message) -> HandlerResult:
    with Member(message) as member:
        result = await function(message, role=Role(member, partial(encoded_result, message)))
    if not cast(Task[object], current_task()).cancelling():  # it has blocked its event loop
        accept_late_return(message)
    if member.siblings:
        return await sync_to_async(_finish)(message, result, member.siblings)
    return _finish(message, result, [])


def _finish(message: Message, result: HandlerResult, siblings: list[Children]) -> HandlerResult:
    outcome = result.outcome
    if not isinstance(outcome, Completion) or message.state != State.LOCKED:
        return result
    message.delivery.ending.follow_with(_wake_parents)
    if not outcome.retain_ms:  # the trigger would not see the value of a message that is deleted
        outcome = replace(outcome, retain_ms=1)
    if siblings:
        _complete_with(message, outcome, siblings)
    return HandlerResult(outcome=outcome)


@retrying_database_errors()
def _complete_with(message: Message, completion: Completion, siblings: list[Children]) -> None:
    message.delivery.raise_if_interrupted()  # the worker's checks would follow the completion
    if message.delivery.timer.is_overdue:
        raise message.delivery.timer.error()
    using, settlement = str(message._state.db), Settlement(message, completion)

    def write(now: int) -> None:
        steps = steps_of(connections[using])
        parent = steps.parent(message.pk)
        step = steps.find(*parent[:2]) if parent and parent[2] == "open" else None
        if parent is None or step is None or step.state != "open":
            raise WorkflowError(
                "batch.add() came too late, because nothing waits for this member any more: "
                "enqueue it in a new batch()."
            )
        run, name, _ = parent
        batch = Message.unscoped.using(using).only("limit_key", "correlation_id").filter(pk=run)
        inherited = batch.first() or Message(pk=run)  # another transaction may have deleted it
        for children in siblings:
            with as_misuse(name):
                children.store(using, inherited, name, now=now, new=False)
        discard_unstarted(using, run, limit=MAX_CHILDREN)
        settle_in_transaction(settlement, now=now)

    commit(settlement, write)
    for children in siblings:
        children.announce()


def _wake_parents(messages: Sequence[Message]) -> None:
    wake_parents(str(messages[0]._state.db), [message.pk for message in messages])
