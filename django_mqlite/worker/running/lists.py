"""Run the function of a list, and give each member its outcome. See `queue/lists/`."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from django.db import connections, transaction

from ...exceptions import NoHandler
from ...handlers import Handler
from ...handlers.retries import postpone
from ...models import Message
from ...queue.delivery.ordering_groups import end_without_waiting
from ...queue.delivery.settle import NotStarted, Settlement, settle
from ...queue.delivery.under_lease import find_settled, retry_of_others, run_atomically
from ...queue.lists.settles import ListCompletion, Part, split
from ...types import Abandonment, Completion, HandlerResult, Rejection, State
from ...utils.blame import RETURN_VALUE_REFUSED
from .result import COMPLETION, DeliveryResult, delivery_result, failed

COMPLETED = Part(COMPLETION)


def for_list(handler: Handler) -> Handler:
    """Return the handler of a list's stand-in, given that of its first member."""
    run = _run_async if handler.is_async else _run
    function = partial(run, handler) if handler.list_function else _raise_no_handler
    return replace(handler, function=function, fits=None)


def _raise_no_handler(stand_in: Message) -> None:
    """Leave the list to another process: this one has code that takes its calls singly."""
    postpone(stand_in)
    raise NoHandler(stand_in.queue, stand_in.content_type)


def _run(handler: Handler, stand_in: Message) -> HandlerResult:
    function: Any = handler.list_function
    return _result(handler, stand_in, function(stand_in.delivery.members))


async def _run_async(handler: Handler, stand_in: Message) -> HandlerResult:
    function: Any = handler.list_function
    return _result(handler, stand_in, await function(stand_in.delivery.members))


def _result(handler: Handler, stand_in: Message, outcomes: Sequence[object]) -> HandlerResult:
    members, parts, endings = stand_in.delivery.members, [], []
    if (policy := handler.retries).backoff is not None and not callable(policy.backoff):
        delay = (policy.delay_ms(stand_in.delivery_count) or 0) / 1_000  # so they stay together
        handler = replace(handler, retries=policy._replace(backoff=lambda attempt: delay))
    for member, outcome in zip(members, outcomes, strict=True):
        if isinstance(outcome, HandlerResult) and outcome.error is None:
            parts.append(Part(outcome.outcome))
            endings.append(member.delivery.ending)
        elif isinstance(outcome, HandlerResult):
            parts.append(_failure(delivery_result(member, outcome)))
        elif isinstance(outcome, BaseException):
            parts.append(_failure(failed(handler, member, outcome)))
        else:
            parts.append(COMPLETED)
    ending = stand_in.delivery.ending
    if endings:
        ending.signal_with(endings[0].on_completed, is_observed=endings[0].is_observed)
    if any(part.details for part in parts):
        ending.mark_observed()  # a dead letter may follow
    return HandlerResult(outcome=ListCompletion(parts=parts))


def _failure(result: DeliveryResult) -> Part:
    outcome = result.outcome
    if isinstance(outcome, NotStarted):  # the list has started, so the rates get nothing back
        outcome = Abandonment(delay_ms=outcome.delay_ms, counts=False)
    return Part(outcome, result.error, result.details)


def call_list_atomically(
    using: str, call: Callable[[Message], object], stand_in: Message
) -> object:
    """Return the result of `call`, after committing all outcomes together with its writes."""
    delivery, settlements = stand_in.delivery, list[Settlement]()

    def run() -> object:
        transaction.on_commit(delivery.mark_settled, using=using)  # as in call_atomically()
        return call(stand_in)

    def record(returned: Any, now: int) -> object:
        whole = Settlement(stand_in, returned.outcome)
        settlements.extend(s for s in split(whole) if s.message.state == State.LOCKED)
        _settle_all(using, settlements, now=now)
        return returned

    def find() -> bool | None:
        if is_settled := settlements and all(map(find_settled, settlements)):
            delivery.mark_settled()
        return is_settled or None

    try:
        return run_atomically(stand_in, run, record, find=find)
    except BaseException:
        for member in () if delivery.is_settled else delivery.members:
            member.state = State.LOCKED  # its settle, if any, was rolled back
        raise


def _settle_all(using: str, settlements: Sequence[Settlement], *, now: int) -> None:
    """Settle in the open transaction, or raise if the writes for one member must not commit."""
    connection = connections[using]
    for settlement in settlements:
        outcome, error = settlement.outcome, settlement.error
        is_refused = isinstance(outcome, Rejection) and outcome.reason == RETURN_VALUE_REFUSED
        if is_refused and isinstance(error, BaseException):
            raise error
        if connection.vendor == "postgresql" and isinstance(outcome, Completion | Rejection):
            end_without_waiting(connection, settlement.message, now=now)
    if not all(settle(connection, settlements, now=now)):
        raise retry_of_others()
