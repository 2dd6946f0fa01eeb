"""The step of an atomic handler: its writes and its completion are one transaction."""

from collections.abc import Callable
from functools import partial

from django.db import transaction

from ...models import Message
from ...queue.delivery.settle import Settlement
from ...queue.delivery.under_lease import find_settled, run_atomically, settle_in_transaction
from ...types import HandlerResult, State
from .result import COMPLETION


def call_atomically(using: str, call: Callable[[Message], object], message: Message) -> object:
    """Return the result of `call`, after committing the completion together with its writes."""
    settlement = Settlement(message, COMPLETION)

    def run() -> object:
        # Registered before the handler's hooks. If one of those raises, the message must already
        # count as settled, because its completion has been committed.
        transaction.on_commit(message.delivery.mark_settled, using=using)
        return call(message)

    try:
        return run_atomically(
            message, run, partial(_settle_as, settlement), find=partial(find_settled, settlement)
        )
    except BaseException:
        if not message.delivery.is_settled:
            message.state = State.LOCKED  # the completion, if any, was rolled back
        raise


def _settle_as(settlement: Settlement, returned: object, now: int) -> object:
    """Complete the message in the handler's transaction; raise the error of a failed task."""
    if settlement.message.state == State.LOCKED:
        if isinstance(returned, HandlerResult):
            if returned.error is not None:
                raise returned.error
            settlement.outcome = returned.outcome
        settle_in_transaction(settlement, now=now)
    return returned
