"""Settle a delivery alone, after the transaction that it shared with others has failed."""

import json
from dataclasses import asdict, replace

from django.db import Error

from ..models import Message
from ..transactions import is_lock_conflict, is_refusal, short_lock_waits
from ..types import Completion, Outcome, Rejection
from ..utils.error_text import ErrorDetails
from ..verbs.settle import POSTPONED_LEASE_MS, Settlement


def settle_alone(using: str, settlement: Settlement) -> bool | None:
    """Return whether the lease was held; None if another transaction is in the way.

    Texts that the database refuses, for example for its encoding, are stored as ASCII.
    """
    settlement.skips_row_in_use = True
    try:
        return _settle_or_postpone(using, settlement)
    except Error as error:
        if not is_refusal(error):
            raise
    settlement.outcome = _ascii_outcome(settlement.outcome)
    if settlement.details is not None:
        texts = asdict(settlement.details)
        settlement.details = ErrorDetails(**{name: _ascii(text) for name, text in texts.items()})
    return _settle_or_postpone(using, settlement)


def _settle_or_postpone(using: str, settlement: Settlement) -> bool | None:
    messages = Message.objects.db_manager(using)
    try:
        with short_lock_waits(using):
            (is_held,), _ = messages.settle_and_claim([settlement], [], limit=0, worker="")
    except Error as error:
        if not is_lock_conflict(error):
            raise
        messages.renew_many([settlement.message], at_least_ms=POSTPONED_LEASE_MS, wait=False)
        return None
    return is_held


def _ascii_outcome(outcome: Outcome) -> Outcome:
    match outcome:
        case Rejection(reason=reason, description=description):
            return Rejection(reason=_ascii(reason), description=_ascii(description))
        case Completion(result=str(result)):
            return replace(outcome, result=json.dumps(json.loads(result)))
    return outcome


def _ascii(text: str) -> str:
    return text.encode("ascii", "backslashreplace").decode()
