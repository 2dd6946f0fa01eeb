"""A run of a task, and the writes that commit together with the end of its lease.

After the task's body, Celery publishes the next tasks, stores the result and counts the chord, and
it calls the project's code in between. The writes are collected in memory and made in one short
transaction, so that none of that code runs inside it. If no hook waits for that commit, the worker
makes it together with its next claim.
"""

import math
import os
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from threading import get_ident
from typing import Any

from django.db import Error, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.transaction import atomic

from .. import timing
from ..exceptions import MqliteError, TransactionLeftOpen
from ..models import Message
from ..queue.delivery.settle import Settlement
from ..queue.delivery.under_lease import commit, holds_lease, retrying, settle_in_transaction
from ..transactions import (
    SHORT_LOCK_TIMEOUT,
    beside_callers_transaction,
    in_callers_transaction,
    is_in_transaction,
    is_lock_timeout,
    service_connection,
    would_hold_rows,
    write_transaction,
)
from ..transactions.lock_waits import write_when_unlocked
from ..transactions.outages import limited_waits
from ..transactions.own_connections import past_wrappers
from ..transactions.rollbacks import write_despite_rollback
from ..types import Completion, HandlerResult, Outcome
from ..utils.foreign_code import get_logger
from .callers import as_broker, reconnecting, replace_dropped_connection
from .envelope import without_canvas
from .owners import active_owner, owner_of_message
from .project import celery_app, sends_on_rollback
from .sending.groups import collecting_group
from .sending.writes import Send, Write, as_continuation, is_making_writes, make_writes
from .store import Records
lazy from .tenant_records import TenantRecords

logger = get_logger("django_mqlite.worker")

FREQUENT = 1.0
"""Seconds between two states below which their connection stays open for the next one."""

RETRY_AFTER = 5.0
"""Seconds after an error in which no state is tried. The caller has stored one in its transaction,
which locks the row, so each would wait for that lock."""


class LiveStates:
    """The second connection of a task that calls update_state() inside atomic() on PostgreSQL."""

    def __init__(self, using: str) -> None:
        self._using = using
        self._second: Any = None
        self._closing = ExitStack()
        self._tried_at = self._failed_at = -math.inf
        self.has_written = False

    def write(self, write: Callable[[], bool], *, may_keep: bool) -> bool:
        """Call `write` beside the task's transaction; return False if it has not stored the state.

        `may_keep` is True only in the process and the thread that will call close().
        """
        now = time.monotonic()
        if now - self._failed_at < RETRY_AFTER:
            return False
        try:
            if may_keep and now - self._tried_at < FREQUENT:
                is_stored = self._on_kept_connection(write)
            else:
                if may_keep:
                    self.close()
                with beside_callers_transaction(self._using):
                    is_stored = past_wrappers(connections[self._using], write)
        except Error as error:
            if self._failed_at == -math.inf:
                cause = str(error).partition("\n")[0]
                logger.warning("a task's state is invisible until its transaction ends: %s", cause)
            self._failed_at, is_stored = time.monotonic(), False
        self._tried_at = time.monotonic()
        self.has_written |= is_stored
        return is_stored

    def _on_kept_connection(self, write: Callable[[], bool]) -> bool:
        first, is_new = connections[self._using], self._second is None
        if is_new:
            self._second = connections.create_connection(self._using)
            self._closing.callback(self._second.close)
        connections[self._using] = self._second
        try:
            if is_new:
                service = service_connection(self._using, lock_timeout=SHORT_LOCK_TIMEOUT)
                self._closing.enter_context(service)
            return past_wrappers(self._second, write)
        except Error as error:
            self.close()
            if is_new or is_lock_timeout(error):
                raise
        finally:
            connections[self._using] = first
        return self._on_kept_connection(write)  # the server may have closed the idle one

    def close(self) -> None:
        """Close the connection, if it is open."""
        self._second = None
        self._closing.close()


class CommitFailed(BaseException):
    """The run cannot be committed. Celery's tracer would record an Exception as the task's own."""

    def __init__(self, reason: Exception) -> None:
        super().__init__(reason)
        self.reason = reason


@dataclass(slots=True, eq=False)
class TaskRun:
    """One delivery of a task."""

    message: Message
    request: dict[str, Any]
    task: Any = None
    soft_limit_ms: int | None = None
    has_started: bool = False
    is_in_body: bool = False
    is_replacing: bool = False
    is_collecting: bool = False
    """True from the end of the body until the commit: writes are collected for the settle."""
    successors: list[Write] = field(default_factory=list)
    """The retry or the replacement that the body has published."""
    writes: list[Write] = field(default_factory=list)
    has_state: bool = False
    """True if the table may have an earlier state of the task, such as STARTED."""
    has_known_owner: bool = True
    live_states: LiveStates | None = None
    pid: int = field(default_factory=os.getpid)
    outcome: Outcome = field(default_factory=Completion)
    error: BaseException | None = None
    failure: CommitFailed | None = None
    """The failure of the commit. It is final, or the tracer would commit it as the task's own."""

    @property
    def using(self) -> str:
        return str(self.message._state.db)

    @property
    def owner(self) -> str | None:
        """The schema of the task, even while its code selects another."""
        return owner_of_message(self.message) if self.has_known_owner else None

    @property
    def is_in_task(self) -> bool:
        """True during the task's before_start() and its body, which may call retry()."""
        has_ended = self.is_collecting or self.message.delivery.is_settled
        return self.is_in_body or (self.task is not None and not (self.has_started or has_ended))

    def ends_with(self, task_id: str) -> bool:
        """Return whether a state that the tracer stores for this id is the end of the run."""
        is_open = not (self.is_in_body or self.message.delivery.is_settled)
        return is_open and task_id == self.request["id"]

    def is_succeeded_by(self, headers: dict[str, Any]) -> bool:
        """Return whether retry() or replace() has published the task with these headers."""
        nesting = "replaced_task_nesting"
        is_replacement = (headers.get(nesting) or 0) > (self.request.get(nesting) or 0)
        return is_replacement or str(headers.get("id")) == self.request["id"]

    def commit(self) -> None:
        """Make the writes and settle the message, or do neither. Raises CommitFailed."""
        self._commit(self._take_writes())

    def commit_soon(self) -> None:
        """Leave the writes to the worker's next batch, or commit now if they do not fit into it."""
        if self.successors or self.writes or self.failure:
            writes = self._take_writes()
            if writes or not self.message.delivery.claim.is_in_worker:
                self._commit(writes)

    def result(self) -> HandlerResult:
        """Return the outcome, which the worker settles unless it is already committed."""
        self.commit_soon()
        return HandlerResult(outcome=self.outcome, error=self.error)

    def _take_writes(self) -> list[Write]:
        """Move the collected writes into the outcome if possible; return the rest."""
        writes, self.successors, self.writes = [*self.successors, *self.writes], [], []
        self.is_collecting = False
        if self.failure is not None:
            raise self.failure
        if writes and type(self.outcome) is Completion:
            body = without_canvas(bytes(self.message.body))
            self.outcome, writes = as_continuation(self.outcome, writes, body)
        return writes

    def _commit(self, writes: list[Write]) -> None:
        settlement = Settlement(self.message, self.outcome, self.error)
        try:
            _refuse_open_transactions(self.using)
            write = partial(_write_end, settlement, writes) if writes else None
            past_wrappers(connections[self.using], partial(commit, settlement, write))
        except (Error, MqliteError) as error:
            self.failure = CommitFailed(error)
            raise self.failure from error

    def write_live(self, task_id: str, action: Callable[[Records], object]) -> bool:
        """Store a state beside the task's transaction on PostgreSQL; return whether it was stored.

        The state of a task that the transaction has sent must be rolled back with it.
        """

        owner = owner_of(task_id)

        def write_if_committed() -> bool:
            with write_transaction(self.using):
                is_own = task_id == self.request["id"]
                is_stored = holds_lease(self.message) if is_own else _is_known(task_id, owner)
                if is_stored:
                    action(records(owner))
            return is_stored

        if not would_hold_rows(self.using):
            return False
        live = self.live_states = self.live_states or LiveStates(self.using)
        is_own_thread = (os.getpid(), get_ident()) == (self.pid, self.message.delivery.code.thread)
        return retrying(
            self.message, lambda: live.write(write_if_committed, may_keep=is_own_thread)
        )

    @as_broker
    def write_state(self, action: Callable[[Records], object], *, is_final: bool) -> None:
        """Store a state of the task. After a lost lease, it would replace the task's end."""

        def write_if_held() -> None:
            with write_transaction(self.using):
                if holds_lease(self.message):
                    action(records(self.owner))

        if self.is_collecting or self.message.delivery.is_settled:
            write_records(action, owner=self.owner)
        else:
            # The Ignore that often follows rolls back the task's atomic().
            # Under REPEATABLE READ, a write in it would conflict with the earlier ones beside it.
            is_later = self.live_states is not None and self.live_states.has_written and is_final
            write = partial(retrying, self.message, write_if_held)
            write_despite_rollback(self.using, write, self, only_at_end=is_later)


def _is_known(task_id: str, owner: str | None) -> bool:
    return bool(records(owner).messages(task_id) or records(owner).results([task_id]))


def _write_end(settlement: Settlement, writes: list[Write], now: int) -> None:
    settle_in_transaction(settlement, now=now)
    make_writes(writes)  # last, because the members of a chord wait for each other's commit


def _refuse_open_transactions(using: str) -> None:
    if left_open := [c.alias for c in connections.all(initialized_only=True) if _is_open(c, using)]:
        raise TransactionLeftOpen(left_open)


def _is_open(connection: BaseDatabaseWrapper, using: str) -> bool:
    """Return whether the task has left a transaction open, which the worker will roll back."""
    if connection.connection is None:  # the next check would connect
        return False
    if connection.alias == using and in_callers_transaction(using):
        return True
    if hasattr(connection, "is_open"):  # in drain(), perhaps inside a TestCase's transaction
        return bool(connection.is_open)
    return is_in_transaction(connection) and connection.is_usable()


current_run: ContextVar[TaskRun | None] = ContextVar("mqlite_celery_run", default=None)


def owner_of(id: str) -> str | None:
    """Return the schema that an id belongs to here. The run of a sweep has no id of its own."""
    run = current_run.get()
    return run.owner if run is not None and run.request["id"] in (id, None) else active_owner()


@contextmanager
def running(run: TaskRun | None) -> Iterator[None]:
    """Make the run the current one."""
    token = current_run.set(run)
    try:
        yield
    finally:
        current_run.reset(token)


@as_broker
def read[T](query: Callable[[], T]) -> T:
    """Run a query. The server may have closed the connection during a long task."""
    run = current_run.get()
    return reconnecting(query) if run is None else retrying(run.message, query)


@as_broker
def write(action: Write, app: Any = None, on_rollback: bool | None = None) -> None:
    """Make a write now, with its group, or with the completion of a task that is ending.

    `on_rollback`, or else the app's setting, decides whether it outlasts the caller's rollback.
    """
    run = current_run.get()
    if run is not None and run.is_replacing:
        run.successors.append(action)
    elif run is not None and run.is_collecting:
        run.writes.append(action)
    elif is_making_writes.get():
        action()
    elif isinstance(action, Send) and action.is_member and (group := collecting_group()):
        group.add(action, lasts=_outlasts_rollback(app, on_rollback))
    elif connections[Message.objects.database].in_atomic_block and _outlasts_rollback(
        app, on_rollback
    ):
        write_despite_rollback(Message.objects.database, action)
    else:
        action()


def _outlasts_rollback(app: Any, option: bool | None) -> bool:
    return sends_on_rollback(app or celery_app()) if option is None else option


def write_records(
    action: Callable[[Records], object], app: Any = None, *, owner: str | None = None
) -> None:
    """Change the app's table in one transaction, at the time that write() chooses."""

    def change() -> None:
        replace_dropped_connection(connections[Message.objects.database])
        with transaction() as records:
            action(as_owner(records, owner))

    write(partial(write_when_unlocked, Message.objects.database, change, "Celery"), app)


def records(owner: str | None = None) -> Records:
    """Return the app's table, to read it."""
    return as_owner(Records(connections[Message.objects.database], timing.now_ms()), owner)


def as_owner(rows: Records, owner: str | None) -> Records:
    """Return the table as a schema of django-tenants sees it."""
    return rows if owner is None else TenantRecords(rows.connection, rows.now, owner=owner)


@contextmanager
def transaction() -> Iterator[Records]:
    """Open a write transaction, or join the current one without the cost of a savepoint."""
    using = Message.objects.database
    is_open = connections[using].in_atomic_block
    with (
        limited_waits(using),
        atomic(using, savepoint=False) if is_open else write_transaction(using),
    ):
        yield records()
