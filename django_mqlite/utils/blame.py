"""Distinguish a fault from an *expected* failure: refused input, or work that was called off.

An expected failure is at most a warning, because any visitor of a site can cause one.
"""

from collections.abc import Mapping

from ..exceptions import Reject
from .foreign_code import call_guarded

RAISED_FAULTS = (
    "Compensated", "ContentDisallowed", "InDoubt", "InvalidRateLimit", "InvalidTimeLimit",
    "MailRefused", "MessageTooLarge", "NotATask", "ReturnValueRefused", "StepFailed",
    "UnknownTask", "WorkflowError",
)  # fmt: skip
"""The reasons with which the package itself raises Reject for a fault."""

RETURN_VALUE_REFUSED = "ReturnValueRefused"

COST_TOO_HIGH = "CostTooHigh"
"""The reason of a dead letter whose cost is above a limit that was lowered after its enqueue."""

FAULTS = (
    *RAISED_FAULTS, COST_TOO_HIGH, "MailUnconfirmed", "MaxDeliveryCountExceeded", "NotRetried",
    "RetryNotSent", "TaskFailed", "TimeLimitExceeded", "TTLExpired", "Unreadable", "WorkerLost",
)  # fmt: skip
"""The reasons of dead letters that are faults, unless their last error is marked as EXPECTED."""

EXPECTED = "expected"
"""The key that marks a stored error."""

REQUESTED = "requested"
"""The key that marks a stored error if it is a Retry, or if an uncounted one has followed it."""


class JudgedError(Exception):
    """An error of the package that is expected or not, depending on its cause."""

    is_expected = False
    facts: Mapping[str, int | str] | None = None
    """Further keys of the stored error."""


def is_expected(error: object) -> bool:
    """Return whether the exception is an expected failure. Never raises."""
    return call_guarded(lambda: _is_expected(error), lambda broken: False)


def _is_expected(error: object) -> bool:
    if isinstance(error, JudgedError):
        return error.is_expected
    return isinstance(error, Reject) and getattr(error, "reason", "") not in RAISED_FAULTS
