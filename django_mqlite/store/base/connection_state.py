"""Everything that the package remembers about one of Django's connections."""

from collections.abc import Callable, Hashable
from dataclasses import dataclass, field, replace
from typing import Any, Protocol
from weakref import WeakSet

type Execute = Callable[[str, dict[str, Any]], tuple[list[Any], int]]
"""A function that executes a statement, and returns its rows and its row count."""


class DriverCursor(Protocol):
    """The interface of ReusedCursor in transactions/postgresql.py."""

    driver: Any

    def execute(self, sql: str, params: dict[str, Any]) -> tuple[list[Any], int]: ...


class RepeatedWrites(Protocol):
    """The interface of PendingWrites in transactions/rollbacks.py."""

    def add(self, key: Hashable, write: Callable[[], object], *, only_at_end: bool) -> None: ...


@dataclass(slots=True, kw_only=True, eq=False)
class ConnectionState:
    """The state of one database wrapper. It outlasts reconnects, as the wrapper does."""

    owner: object
    """The wrapper. A shallow copy of it at first refers to the same state."""

    # Statements

    store: Any = None
    """The store of the wrapper, which for_connection() creates and returns with its type."""

    direct_execute: Execute | None = None
    """The function that bypasses Django's cursor on PostgreSQL, during a OneStatement block."""

    reused_cursor: DriverCursor | None = None
    """The cursor of `direct_execute`."""

    # Timeouts

    lock_timeout: float | None = None
    """Seconds that the package's transactions wait for a lock; None on a project's connection."""

    has_short_waits: bool = False
    """True while short_lock_waits() has replaced `lock_timeout`."""

    usual_lock_timeout: float | None = None
    """The `lock_timeout` to restore after the short waits."""

    serves_loop: bool = False
    """True inside service_connection(), on every database."""

    is_borrowed: bool = False
    """True while a project's connection has a service's timeouts for the package's queries."""

    # The open transaction

    is_group_commit: bool = False
    """True if the transaction contains the operations of several clients of the broker."""

    is_aborted: bool = False
    """True once the worker has ended a handler's transaction. The wrapper is then discarded."""

    pending_writes: RepeatedWrites | None = None
    """The writes to repeat after a rollback."""

    after_savepoint: dict[str, list[Callable[[], object]]] = field(default_factory=dict)
    """In a TestCase, the functions to call when a savepoint is released, by its name."""

    # Django's pool and `loaddata`

    pooled_cursors: WeakSet[Any] | None = None
    """The cursors created since the wrapper last took a connection from the pool."""

    keeps_ids: bool = False
    """True once an execute wrapper keeps `loaddata` from resetting the sequence of messages."""

    # Recorded only if the Celery app is installed

    pid: int | None = None
    """The process that last connected. In any other process, the connection is inherited."""

    thread: int | None = None
    """The thread that last connected."""

    used_at: float = 0.0
    """The time.monotonic() of the last connect or send."""

    @property
    def is_service(self) -> bool:
        """True for the connection of a loop that others depend on, such as a worker's."""
        return self.lock_timeout is not None and not self.is_borrowed


def state_of(connection: object) -> ConnectionState:
    """Return the state of a wrapper such as `connections[alias]`, and create it if necessary.

    Do not pass the proxy `django.db.connection`, which would get a separate state.
    """
    attributes = connection.__dict__
    try:
        state: ConnectionState = attributes["mqlite_state"]
    except KeyError:  # another thread may be creating it too, to abort a transaction
        state = attributes.setdefault("mqlite_state", ConnectionState(owner=connection))
    if state.owner is not connection:  # the original's store would query the original
        state = attributes["mqlite_state"] = replace(state, owner=connection, store=None)
    return state
