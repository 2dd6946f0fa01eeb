"""The loops of one attempt, and what happens between two items: save, and perhaps stop."""

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from copy import copy
from functools import partial
from time import monotonic, sleep
from typing import TYPE_CHECKING, Any, NoReturn

from django.db import connections, transaction

from ..exceptions import LockLost, Reject, TransactionRefused
from ..extensions.base import ShutdownEvents
from ..logs import log_name
from ..message.task_properties import ADVANCED_AT, workflow_role
from ..queue.delivery import positions as stored
from ..queue.delivery.progress import PROGRESS_INTERVAL_MS, CurrentItem
from ..queue.delivery.settle import Resumption
from ..queue.delivery.under_lease import retrying, run_atomically
from ..transactions import in_callers_transaction, write_transaction
from ..types import HandlerResult
from ..utils.foreign_code import get_logger
from ..utils.loop_marks import without_mark
from ..worker.running.interrupts import Interruption
from .positions import Identity, Mark, Position, Source

if TYPE_CHECKING:
    from ..models import Message

logger = get_logger("django_mqlite.tasks")

CHECK_INTERVAL = 0.01
"""Seconds after a check in which further items start without one, so that quick items stay so."""

PAUSE_SHARE, MAX_PAUSE = 0.25, 0.25
"""The pause after an atomic item on SQLite, as a share of its time, and at most in seconds. Other
writers poll for the lock, and would rarely find it free without one."""

MAX_LOOPS = 1_000
"""The loops of one call. Each save writes the positions of all."""

SHUTDOWN, PAUSED, LOST = "its worker is stopping", "it is paused", "its lease has ended"
"""The reasons for a stop."""

drain_limit: ContextVar[float | None] = ContextVar("mqlite_drain_limit", default=None)
"""Inside drain(), the number of items after which an attempt stops; it may be infinite."""

_shutdowns: list[ShutdownEvents] = []


@contextmanager
def stopping_at(shutdown: ShutdownEvents) -> Iterator[None]:
    """Stop the loops of this process's worker once it is asked to shut down."""
    _shutdowns.append(shutdown)
    try:
        yield
    finally:
        _shutdowns.remove(shutdown)


@without_mark
def loops_of(message: Message) -> Loops:
    """Return the loops of the running attempt, in order to begin one."""
    if workflow_role(message.properties) == "run":
        text = "iterate() cannot run in a workflow: move the loop into a task, and call that."
        raise Reject("WorkflowError", text)
    opened = (c for c in connections.all(initialized_only=True) if c.connection is not None)
    if any(in_callers_transaction(connection.alias) for connection in opened):
        raise TransactionRefused(
            "iterate() cannot run in a transaction, whose rollback would undo finished items. "
            "Pass atomic=True to iterate() instead of the task."
        )
    if not isinstance(loops := message.delivery.progress.loops, Loops):
        message.delivery.progress.follow(loops := Loops(message))
    return loops


class Loops:
    """The positions of a call's loops, in the order in which they first began."""

    check_at = -math.inf
    """The monotonic time from which between_items() has to be called before an item."""

    stop_reason: str | None = None

    def __init__(self, message: Message) -> None:
        self._message, self._delivery = message, message.delivery
        self._using = str(message._state.db)
        self._properties = retrying(message, partial(stored.read_properties, message))
        self._positions = list(map(Position.of, stored.loops_in(self._properties)))
        self._unused = list(range(len(self._positions)))
        self._steps_before = stored.steps_of([p.document() for p in self._positions])
        self._number = 0
        self._failed: list[Identity] = []
        """The atomic loops that an exception has ended after they had committed an item."""
        self._committing: CurrentItem | None = None
        """The item of an atomic loop, whose commit hooks run after the position has moved."""
        self._is_running: Callable[[], object] = lambda: None
        self._save_at = -math.inf
        self._is_paused = False
        self._items_left = drain_limit.get()
        self._shown: object = None
        """The progress that the loop has last recorded. Any other is the task's own."""

    # For other threads and features

    @property
    def current(self) -> CurrentItem | None:
        if not self._is_running():
            return None
        position = self._positions[self._number]
        return self._committing or CurrentItem(
            self._number, position.finished, position.resumed_at[0]
        )

    @property
    def documents(self) -> list[dict[str, Any]] | None:
        documents = [position.document() for position in self._positions.copy()]
        return documents if stored.steps_of(documents) > self._steps_before else None

    # The course of a loop

    def begin(self, source: Source, is_running: Callable[[], object]) -> Position:
        """Return the position of the first stored loop that fits the source, or a new one."""
        if self.stop_reason is not None:  # the task has caught the interruption, or is cleaning up
            raise Interruption
        if self._is_running():
            raise RuntimeError(
                "iterate() cannot begin while another of its loops is running. Use a plain loop "
                "inside, or enqueue a task for each outer item."
            )
        self._refuse_repetition(source.identity)
        with self._delivery.querying():  # many items take long to count
            self._number = self._number_of(source)
            position = self._positions[self._number]
            position.identity, position.source = source.identity, source
            if not position.has_ended:
                position.total = source.count(position)
        self._is_running, self._shown = is_running, self._delivery.progress.newest
        self.check_at = self._save_at = -math.inf
        return position

    def _refuse_repetition(self, identity: Identity) -> None:
        """Raise RuntimeError for a loop that would repeat what an earlier one has finished."""
        if identity.name and any(p.source and p.identity == identity for p in self._positions):
            raise RuntimeError("iterate() has already run a loop with this name: choose another.")
        if identity in self._failed:
            raise RuntimeError(
                "iterate() would start over after an error in an atomic loop. Let the error end "
                "the attempt, so that the next one continues. If this is another loop, name it."
            )

    def _number_of(self, source: Source) -> int:
        positions = self._positions
        if fitting := [n for n in self._unused if positions[n].identity.fits(source.identity)]:
            continued = (
                n for n in fitting if source.identity.name or source.continues(positions[n])
            )
            number = next(continued, fitting[0])  # the source refuses one that it cannot continue
            self._unused = [n for n in self._unused if n > number or n not in fitting]
            return number
        if len(self._positions) == MAX_LOOPS:
            raise RuntimeError(
                f"A call can have at most {MAX_LOOPS:,} loops of iterate(): use more tasks."
            )
        self._positions.append(Position(source.identity))
        return len(self._positions) - 1

    def between_items(self) -> None:
        """Save the position if that is due, and raise Interruption if the attempt has to end."""
        if self._delivery.timer.is_overdue:
            self._delivery.code.mark_cut_short()
            raise Interruption
        if self._delivery.claim.is_lost:
            self._stop(LOST)
        if self._items_left is not None or self._delivery.timer.clock() >= self._save_at:
            self._save()
        if self._is_paused:
            self._stop(PAUSED)
        # Each attempt finishes an item, so that the call ends however often it is stopped.
        if self._is_shutting_down() and self.documents is not None:
            self._stop(SHUTDOWN)
        self._restart_timeout()

    def _is_shutting_down(self) -> bool:
        if self._items_left is not None:
            self._items_left -= 1
            return self._items_left < 0
        return self._delivery.claim.is_in_worker and any(s.requested for s in _shutdowns)

    def keep_alive(self) -> None:
        """Keep the time for skipping finished items from adding up to the timeout."""
        if monotonic() >= self.check_at:
            self._restart_timeout()

    def _restart_timeout(self) -> None:
        self._delivery.extend_timeout()
        if self._items_left is None:
            self.check_at = monotonic() + CHECK_INTERVAL

    def run_atomically(self, mark: Mark, function: Callable[[], object]) -> None:
        """Call the function, and commit its writes together with the mark."""
        position, positions = self._positions[self._number], self._positions.copy()
        positions[self._number] = advanced = copy(position)
        advanced.mark = mark

        def record(returned: object, now: int) -> None:
            if self._delivery.code.is_disturbed:
                raise Interruption
            # After a caught error, atomic() would roll back silently, and the loop would go on.
            connections[self._using].validate_no_broken_transaction()
            self._write(positions, now=now)

        def find() -> bool | None:
            loops = stored.loops_in(stored.read_properties(self._message))
            return loops[self._number : self._number + 1] == [advanced.document()] or None

        def run() -> object:
            # Before the function's hooks, because the item is finished even if one of them raises.
            transaction.on_commit(partial(setattr, position, "mark", mark), using=self._using)
            return function()

        self._committing, started = self.current, monotonic()
        try:
            run_atomically(self._message, run, record, find=find)
            position.mark = mark  # no hook runs if the reply to the commit was lost
        except Exception:
            if position.finished:
                self._failed.append(position.identity)
            raise
        finally:
            self._committing = None
        if connections[self._using].vendor == "sqlite":
            with self._delivery.querying():
                sleep(min((monotonic() - started) * PAUSE_SHARE, MAX_PAUSE))

    def end(self) -> None:
        """Record that the loop has finished its last item."""
        position = self._positions[self._number]
        self._is_running = lambda: None
        if not position.has_ended:
            position.has_ended, position.total = True, position.finished
            self._save()
        self._restart_timeout()

    def outcome(self, error: BaseException | None) -> HandlerResult | None:
        """Return the result of an attempt whose loop has stopped, whatever the task did then."""
        if self._positions:
            self._show(self._positions[self._number])
        if self.stop_reason is None:
            return None
        if isinstance(error, Exception):
            text = "%s raised an error after its loop had stopped; the attempt does not count"
            logger.warning(text, log_name(self._message), exc_info=error)
        return HandlerResult(outcome=Resumption(reason=self.stop_reason))

    # Saving

    def _save(self) -> None:
        def write() -> None:
            with write_transaction(self._using) as (_, now):
                self._write(self._positions, now=now)

        retrying(self._message, write)

    def _write(self, positions: list[Position], *, now: int) -> None:
        self._show(positions[self._number])
        documents = [position.document() for position in positions]
        if stored.steps_of(documents) > self._steps_before:
            self._properties[ADVANCED_AT] = str(now)
        properties = stored.with_loops(self._properties, documents)
        try:
            self._is_paused = stored.save_position(self._message, properties, now=now)
        except LockLost:
            self._stop(LOST)
        self._save_at = self._delivery.timer.clock() + PROGRESS_INTERVAL_MS

    def _show(self, position: Position) -> None:
        progress = self._delivery.progress
        if progress.newest is self._shown:
            finished, total = position.finished, position.total
            if total is None:
                self._shown = progress.record(None, finished)
            else:
                total = max(total, finished)
                self._shown = progress.record(finished / (total or 1), f"{finished} / {total}")

    def _stop(self, reason: str) -> NoReturn:
        self.stop_reason = reason
        raise Interruption from None
