"""The delivery of a child: keep its value, store the siblings that it adds, and wake its run."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from asgiref.sync import sync_to_async
from django.db import connections

from ..exceptions import LockLost
from ..handlers import Handler
from ..message.task_properties import ROLE
from ..models import Message
from ..task_backend.runner import send_succeeded
from ..transactions import write_transaction
from ..types import Completion, HandlerResult, State
from .batches import Batch
from .children import Children
from .exceptions import WorkflowError
from .store import steps_of
from .sweep import sweep_promptly


def as_member(handler: Handler) -> Handler:
    """Return the handler of a task, extended for a child."""
    return replace(handler, function=partial(_arun if handler.is_async else _run, handler.function))


def _run(function: Any, message: Message) -> HandlerResult:
    siblings = _join(message)
    return _finish(message, function(message), siblings)


async def _arun(function: Any, message: Message) -> HandlerResult:
    siblings = _join(message)
    result = await function(message)
    if siblings:
        return await sync_to_async(_finish)(message, result, siblings)
    return _finish(message, result, siblings)


def _join(message: Message) -> list[Children]:
    """Give the task its `context.batch`; return the list of the siblings that it adds."""
    message.batch = batch = Batch(message, is_member=True)
    batch._takes_siblings = message.properties[ROLE] == "child"  # noqa: SLF001
    return batch._siblings  # noqa: SLF001


def _finish(message: Message, result: HandlerResult, siblings: list[Children]) -> HandlerResult:
    outcome = result.outcome
    if not isinstance(outcome, Completion) or message.state != State.LOCKED:
        return result
    message.on_completed = _after_commit
    if not outcome.retain_ms:  # the trigger would not see the value of a message that is deleted
        outcome = replace(outcome, retain_ms=1)
    if siblings:
        _complete_with(message, outcome, siblings)
    return HandlerResult(outcome=outcome)


def _complete_with(message: Message, completion: Completion, siblings: list[Children]) -> None:
    using = str(message._state.db)
    try:
        with write_transaction(using) as (connection, now):
            parent = steps_of(connection).parent(message.pk)
            if parent is None or parent[2] != "open":
                raise WorkflowError("batch.add() came too late: the batch has ended or is gone.")
            for children in siblings:
                children.store(using, *parent[:2], now=now, new=False)
            if not Message.objects.db_manager(using).settle(message, completion):
                raise LockLost(message.queue, message.pk, "complete")
    except BaseException:
        message.state = State.LOCKED
        raise
    for children in siblings:
        children.announce()


def _after_commit(messages: Sequence[Message]) -> None:
    send_succeeded(messages)
    using = str(messages[0]._state.db)
    if runs := steps_of(connections[using]).finished_parents(message.pk for message in messages):
        sweep_promptly(using, runs)
