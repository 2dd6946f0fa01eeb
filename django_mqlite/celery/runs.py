"""A run of a task, and the writes that commit together with the end of its lease.

After the task's body, Celery publishes the next tasks, stores the result and counts the chord, and
it calls the project's code in between. The writes are collected in memory and made in one short
transaction, so that none of that code runs inside it.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from celery.exceptions import Reject

from ..exceptions import LockLost, TransactionLeftOpen
from ..models import Message
from ..store.statement import Statement
from ..transactions import in_callers_transaction, write_transaction
from ..types import Completion, HandlerResult, Outcome
from ..verbs.settle import Settlement, restoring_states
from ..verbs.support.decorator import verb

Write = Callable[[], object]


class Abort(Reject):  # type: ignore[misc]
    """The run cannot be committed; `reason` is the error. Celery's tracer lets only Reject pass."""


@dataclass(slots=True, eq=False)
class Run:
    """One delivery of a task."""

    message: Message
    request: dict[str, Any]
    task: Any = None
    has_started: bool = False
    is_in_body: bool = False
    is_collecting: bool = False
    """True from the end of the body until the commit."""
    successors: list[Write] = field(default_factory=list)
    """The retry or the replacement that the body has published."""
    writes: list[Write] = field(default_factory=list)
    has_state: bool = False
    """True if the table may have an earlier state of the task, such as STARTED."""
    outcome: Outcome = field(default_factory=Completion)
    error: BaseException | None = None

    @property
    def using(self) -> str:
        return str(self.message._state.db)

    def ends_with(self, task_id: str) -> bool:
        """Return whether a state that the tracer stores for this id is the end of the run."""
        is_open = not (self.is_in_body or self.message.is_settled_for_good)
        return is_open and task_id == self.request["id"]

    def commit(self) -> None:
        """Make the writes and settle the message, or do neither. Raises Abort."""
        writes, self.successors, self.writes = [*self.successors, *self.writes], [], []
        if in_callers_transaction(self.using):
            raise Abort(TransactionLeftOpen([self.using]))
        self.is_collecting = False
        try:
            _commit(self.using, writes, Settlement(self.message, self.outcome, self.error))
        except LockLost as error:
            raise Abort(error) from error
        self.message.is_settled_for_good = True

    def result(self) -> HandlerResult:
        """Commit any writes. Without them, the worker settles the message in its next batch."""
        if self.successors or self.writes:
            self.commit()
        return HandlerResult(outcome=self.outcome, error=self.error)


@verb(retries=True)
def _commit(using: str, writes: list[Write], settlement: Settlement) -> None:
    message, messages = settlement.message, Message.objects.db_manager(using)
    with restoring_states([settlement]), write_transaction(using):
        for write in writes:
            write()
        if not messages.settle(message, settlement.outcome, error=settlement.error):
            raise LockLost(message.queue, message.pk, "complete")


current_run: ContextVar[Run | None] = ContextVar("mqlite_celery_run", default=None)


@contextmanager
def running(run: Run | None) -> Iterator[None]:
    """Make the run the current one."""
    token = current_run.set(run)
    try:
        yield
    finally:
        current_run.reset(token)


def write(action: Write) -> None:
    """Make a write now, or with the completion if the body of the current task has ended."""
    run = current_run.get()
    if run is not None and run.is_collecting:
        run.writes.append(action)
    else:
        action()


def execute(*statements: Statement, **values: object) -> None:
    """Run statements of the store in one transaction, or in the current one."""
    with write_transaction(Message.objects.database) as (connection, now):
        for statement in statements:
            statement.run(connection, now=now, **values)
