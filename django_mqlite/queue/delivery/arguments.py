"""Validation of the leases and outcomes that a caller builds itself."""

import json
from collections.abc import Sequence

from ...timing import MAX_DURATION_MS
from ...types import Abandonment, Completion, Lease, Outcome
from ...utils.foreign_code import safe_repr
from ...utils.validation import checked_id, checked_integer, checked_text


def checked_leases(leases: object) -> list[Lease]:
    """Return the leases with plain values; raise TypeError or ValueError for anything else."""
    if isinstance(leases, str | bytes) or not isinstance(leases, Sequence):
        raise TypeError(f"leases must be a list of Lease, not {safe_repr(leases)}")
    return [_checked_lease(lease) for lease in leases]


def _checked_lease(lease: object) -> Lease:
    if not isinstance(lease, Lease):
        raise TypeError(f"each of leases must be a Lease, not {safe_repr(lease)}")
    return Lease(
        checked_text(lease.queue, "the queue of each of leases", min_length=0),
        checked_id(lease.id, "the id of each of leases"),
        checked_text(lease.lock_token, "the lock token of each of leases", min_length=0),
    )


def check_outcome(outcome: object) -> None:
    """Raise TypeError or ValueError unless the value is an outcome that can be stored."""
    if not isinstance(outcome, Outcome):
        raise TypeError(
            "outcome must be a Completion, an Abandonment, a Rejection or a Deferral, not "
            f"{safe_repr(outcome)}"
        )
    if isinstance(outcome, Abandonment) and outcome.delay_ms is not None:
        _check_ms(outcome.delay_ms, "outcome.delay_ms")
    if isinstance(outcome, Completion) and outcome.retain_ms is not None:
        _check_ms(outcome.retain_ms, "outcome.retain_ms")
    if isinstance(outcome, Completion) and outcome.result is not None:
        try:
            json.loads(outcome.result)
        except (TypeError, ValueError):
            raise ValueError("outcome.result must be None or a JSON text") from None


def _check_ms(value: object, name: str) -> None:
    checked_integer(value, name, minimum=0, maximum=MAX_DURATION_MS)
