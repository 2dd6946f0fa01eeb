"""Write the progress of deliveries: at once, or later if the write was throttled or blocked."""

import json
import math
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from django.db import Error, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from ...store import for_connection
from ...transactions import beside_callers_transaction, would_hold_rows, write_transaction
from ...transactions.outages import optional_write
from ...types import HandlerResult, Lease
from ...utils.error_text import storable_within
from ...utils.validation import MAX_TEXT

if TYPE_CHECKING:
    from ...models import Message


PROGRESS_INTERVAL_MS = 1_000

type Values = tuple[float | None, str]
"""A fraction from 0 to 1, or None in a loop of unknown length, and a short text."""


class CurrentItem(NamedTuple):
    """The place of the item, or the list of items, that a loop is working on."""

    loop: int
    """The number of the loop among those of its call, which is the same in all attempts."""
    finished: int
    resumed_at: int
    """The number of items that earlier attempts have finished."""


class RunningLoops(Protocol):
    """The loops of an attempt; see `loops/attempt.py`."""

    stop_reason: str | None

    @property
    def current(self) -> CurrentItem | None: ...

    @property
    def documents(self) -> list[dict[str, Any]] | None:
        """The positions of all loops; None unless this attempt has advanced."""

    def outcome(self, error: BaseException | None) -> HandlerResult | None: ...


class Progress:
    """The progress of one delivery, and the positions of its loops."""

    loops: RunningLoops | None = None

    newest: Values | None = None
    """The values of the last call of set_progress(), which may not be written yet."""

    throttled_at = 0
    """The time of the last write by set_progress(), in epoch milliseconds."""

    is_repeated: Callable[[], bool] | None = None
    """The check that a workflow is replaying a call of set_progress(), which is then ignored."""

    _written: Values | None = None

    _position_in_child: list[dict[str, Any]] | None = None

    @property
    def position(self) -> list[dict[str, Any]] | None:
        """The positions of the call's loops; None unless this attempt has advanced."""
        return self._position_in_child if self.loops is None else self.loops.documents

    def follow(self, loops: RunningLoops) -> None:
        self.loops = loops

    def copy_position(self, position: list[dict[str, Any]] | None) -> None:
        self._position_in_child = position

    @property
    def unwritten(self) -> Values | None:
        newest = self.newest
        return None if newest == self._written else newest

    def ignore_while(self, is_repeated: Callable[[], bool] | None) -> None:
        self.is_repeated = is_repeated

    def record(self, number: float | None, text: object) -> Values:
        """Keep and return the values in their stored form. NaN keeps the previous fraction."""
        if number is not None and math.isnan(number):
            number, _ = self.newest or (0.0, "")
        try:
            words = "" if text is None else str(text)
        except Exception:  # noqa: BLE001 - text_of() would also swallow the handler's timeout
            words = ""
        fraction = None if number is None else max(0.0, min(number, 1.0))
        self.newest = newest = fraction, storable_within(words, MAX_TEXT)
        return newest

    def is_due(self, number: float, *, now: int) -> bool:
        """Return whether a call with this number is written at once."""
        written, _ = self._written or (0, "")
        is_end = number == 1 or (written or 0) < 1 < number  # a loop may exceed its total
        return is_end or abs(now - self.throttled_at) >= PROGRESS_INTERVAL_MS

    def throttle(self, *, now: int) -> None:
        self.throttled_at = now

    def mark_written(self, progress: Values) -> None:
        self._written = progress


def as_number(value: Any) -> float:
    """Return the value as a float; NaN if it is not a number."""
    try:
        return float(value)
    except OverflowError:
        return math.inf if value > 0 else -math.inf
    except Exception:  # noqa: BLE001 - __float__() can raise anything
        return math.nan


def set_progress(using: str, message: Message, fraction: float | None, text: str) -> bool:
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


def write_newest_progress(using: str, messages: Sequence[Message]) -> None:
    """Write the progress that has not been written yet; skip rows that are in use."""
    unwritten = {m.lease: m for m in messages if m.lease and m.delivery.progress.unwritten}
    if not unwritten:
        return
    with write_transaction(using) as (connection, now):
        in_use = for_connection(connection).leases.leases_in_use(list(unwritten))
        for lease, message in unwritten.items():
            if lease not in in_use and (newest := message.delivery.progress.newest):
                _write(connection, message, lease, newest, now=now)


def keep_newest_progress(connection: BaseDatabaseWrapper, message: Message, *, now: int) -> None:
    """Write the unwritten progress of a message that this transaction has just settled."""
    if (progress := message.delivery.progress.unwritten) is None:
        return
    document, using = document_of(progress, now), connection.alias
    with optional_write(using, f"the progress of message {message}"), transaction.atomic(using):
        for_connection(connection).leases.keep_progress(message.id, json.dumps(document))
        message.progress = document


def _write(
    connection: BaseDatabaseWrapper,
    message: Message,
    lease: Lease,
    progress: Values,
    *,
    now: int,
) -> bool:
    document = document_of(progress, now)
    is_held = for_connection(connection).leases.set_progress(lease, json.dumps(document), now=now)
    if is_held:  # under the lock, so that the last of two threads to write is the last to say so
        message.progress = document
        message.delivery.progress.mark_written(progress)
    return is_held


def document_of(progress: Values, now: int) -> dict[str, Any]:
    fraction, text = progress
    return {"fraction": fraction, "text": text, "updated_at": now}
