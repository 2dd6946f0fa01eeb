"""The one interface through which monitoring learns what workers do."""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Protocol

from django.db.backends.base.base import BaseDatabaseWrapper

from ..store.base.rows import Released
from ..types import Death, Outcome, WorkerRecord

if TYPE_CHECKING:
    from ..models import Message

type Write = Callable[[BaseDatabaseWrapper, int], None]
"""A function that writes in an open transaction, given its connection and its time."""

type Stacks = Mapping[str, list[str]]
"""The lease fingerprints of running handlers, grouped by stack trace."""


class Children(Protocol):
    """The facts about a worker's children that their supervisor collects in its own thread."""

    deaths: deque[Death]
    """The deaths that the observer has not taken yet."""

    @property
    def memory(self) -> int:
        """The resident bytes of the largest child."""


class Observer(Protocol):
    """The receiver of a worker's events. It has no influence on claims and settles."""

    suspects_outage: bool
    """True if the observer needs database_worked() after the next write."""

    # Called by the worker's main loop

    def worker_started(self, worker: str, children: Children | None, *, is_burst: bool) -> None: ...

    def delivery_ended(self, message: Message, ended_ms: int | None, outcome: Outcome) -> None: ...

    def unknown_task_postponed(self, message: Message) -> None: ...

    def needs_heartbeat(self, *, is_busy: bool = False, is_last: bool = False) -> bool:
        """Return True to request an early heartbeat, or one before the worker's exit."""

    def heartbeat(
        self, record: WorkerRecord, stacks: Stacks, *, is_last: bool
    ) -> AbstractContextManager[tuple[WorkerRecord, Write]]:
        """Wrap a heartbeat. Yield the record to store, and a write for its transaction."""

    def poll(self) -> None:
        """Do any periodic work that is due."""

    def database_failed(self, error: Exception, *, seconds: float) -> None:
        """Receive each error of an outage that has lasted for `seconds`."""

    def database_worked(self) -> None:
        """Learn that a poll has written to the database, and had no error."""

    def worker_stopped(self, *, has_database: bool) -> None: ...

    # Called inside a write transaction, by any process

    def worker_removed(
        self, worker: str, row: tuple[str, int] | None, *, died: bool, now: int
    ) -> None:
        """Receive the deleted record and its time; `row` is None if it was already gone."""

    def runs_lost(self, released: Sequence[Released]) -> None:
        """Receive the messages that were released because their worker is dead or silent."""

    # Called by any process

    def start_failed(self, error: Exception) -> None:
        """Receive the database error that keeps a worker or reaper from starting."""

    def last_stop(self) -> int:
        """Return the time at which a worker last stopped as requested, or 0."""
