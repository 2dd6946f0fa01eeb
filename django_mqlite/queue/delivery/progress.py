"""Write the progress of deliveries: at once, or later if the write was throttled or blocked."""

import json
import math
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from django.db import Error, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from ...store import for_connection
from ...transactions import beside_callers_transaction, would_hold_rows, write_transaction
from ...transactions.outages import optional_write
from ...types import Lease
from ...utils.error_text import storable_within
from ...utils.validation import MAX_TEXT

if TYPE_CHECKING:
    from ...models import Message


def as_number(value: Any) -> float:
    """Return the value as a float; NaN if it is not a number."""
    try:
        return float(value)
    except OverflowError:
        return math.inf if value > 0 else -math.inf
    except Exception:  # noqa: BLE001 - __float__() can raise anything
        return math.nan


def as_progress(message: "Message", number: float, text: object) -> tuple[float, str]:
    """Return a fraction from 0 to 1 and a short text. NaN keeps the previous fraction."""
    if math.isnan(number):
        number, _ = message.delivery.newest_progress or (0.0, "")
    try:
        words = "" if text is None else str(text)
    except Exception:  # noqa: BLE001 - text_of() would also swallow the handler's timeout
        words = ""
    return max(0.0, min(number, 1.0)), storable_within(words, MAX_TEXT)


def set_progress(using: str, message: "Message", fraction: float, text: str) -> bool:
    """Store the progress of a claimed message; return False if its lease is lost.

    On PostgreSQL it is not part of the caller's transaction, which would hold the row, so that
    nobody could renew the lease or discard the message. If that write fails, it is done later.
    """
    lease = message.lease
    if lease is None:
        return False
    if would_hold_rows(using):
        try:
            with beside_callers_transaction(using):
                if set_progress(using, message, fraction, text):
                    return True
        except Error:
            with transaction.atomic(using):  # an error must not abort the caller's transaction
                return bool(for_connection(connections[using]).leases.held([lease]))
        # The lease is lost, or only the caller's transaction sees it, as in a TestCase.
    with write_transaction(using) as (connection, now):
        return _write(connection, message, lease, (fraction, text), now=now)


def write_newest_progress(using: str, messages: Sequence["Message"]) -> None:
    """Write the progress that has not been written yet; skip rows that are in use."""
    unwritten = {m.lease: m for m in messages if m.lease and has_unwritten(m)}
    if not unwritten:
        return
    with write_transaction(using) as (connection, now):
        in_use = for_connection(connection).leases.leases_in_use(list(unwritten))
        for lease, message in unwritten.items():
            if lease not in in_use and message.delivery.newest_progress:
                _write(connection, message, lease, message.delivery.newest_progress, now=now)


def has_unwritten(message: "Message") -> bool:
    """Return whether the newest progress of the message has not been written."""
    return message.delivery.newest_progress not in (None, message.delivery.written_progress)


def keep_newest_progress(connection: BaseDatabaseWrapper, message: "Message", *, now: int) -> None:
    """Write the unwritten progress of a message that this transaction has just settled."""
    if not (message.delivery.newest_progress and has_unwritten(message)):
        return
    document, using = _document(message.delivery.newest_progress, now), connection.alias
    with optional_write(using, f"the progress of message {message}"), transaction.atomic(using):
        for_connection(connection).leases.keep_progress(message.id, json.dumps(document))
        message.progress = document


def _write(
    connection: BaseDatabaseWrapper,
    message: "Message",
    lease: Lease,
    progress: tuple[float, str],
    *,
    now: int,
) -> bool:
    document = _document(progress, now)
    is_held = for_connection(connection).leases.set_progress(lease, json.dumps(document), now=now)
    if is_held:  # under the lock, so that the last of two threads to write is the last to say so
        message.progress, message.delivery.written_progress = document, progress
    return is_held


def _document(progress: tuple[float, str], now: int) -> dict[str, Any]:
    fraction, text = progress
    return {"fraction": fraction, "text": text, "updated_at": now}
