"""Run the package's queries for a delivery, in the thread of its handler.

In a worker, a slow or absent database must not fail a delivery. These queries therefore have the
timeouts of a service, and are repeated until the database is back. The project's code is never
repeated.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from threading import get_ident
from typing import TYPE_CHECKING

from django.core.exceptions import SynchronousOnlyOperation
from django.db import DEFAULT_DB_ALIAS, Error, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from ...exceptions import LockLost, Retry
from ...logs import log_name
from ...store import for_connection
from ...transactions import is_beside_default, write_transaction
from ...transactions.django_internals import check_before_next_query
from ...transactions.late_lock import atomic_without_lock
from ...transactions.outages import (
    LOCK_TIMEOUT,
    is_outage,
    limited_end,
    limited_waits,
    optional_write,
)
from ...types import Completion, Rejection, State
from ...utils.backoff import doubled
from ...utils.descriptors import can_open_files
from ...utils.foreign_code import get_logger
from ...utils.loop_marks import without_mark
from ..support.base import get_model
from ..support.decorator import operation
from .ordering_groups import end_without_waiting
from .progress import set_progress
from .round_trip import complete_alone
from .settle import Settlement, restoring_states, settle
from .state import Phase

if TYPE_CHECKING:
    from ...models import Message

logger = get_logger("django_mqlite.worker")


FIRST_PAUSE, MAX_PAUSE = 0.01, 1.0
"""Seconds between two attempts."""

MAX_ATTEMPTS_WITHOUT_FILES = 60
"""About a minute. A process whose handler has leaked all descriptors can never connect again."""


@without_mark
def retrying[T](
    message: Message,
    query: Callable[[], T],
    *,
    find: Callable[[], T | None] | None = None,
    lock_timeout: float | None = LOCK_TIMEOUT,
) -> T:
    """Return the result of a read or a fenced write. In a worker, repeat it during an outage.

    An attempt whose reply was lost may have committed. If repeating it would be wrong, pass `find`,
    which returns the result of such an attempt, or None. Nothing is repeated inside a transaction,
    or in a thread that the handler has started, because the handler may hold the awaited lock.
    """
    delivery, using = message.delivery, str(message._state.db)
    if get_ident() != (delivery.code.thread or delivery.code.sync_thread):
        return query()
    with delivery.querying():
        if not delivery.claim.is_in_worker or _is_in_transaction(using):
            result = query()
        elif connections[using].vendor == "sqlite":
            result = _repeat(message, using, query, find)
        else:
            with _borrowing(connections[using]), limited_waits(using, lock_timeout=lock_timeout):
                result = _repeat(message, using, query, find)
    delivery.raise_interruption()  # a loop of such queries offers no other safe moment
    return result


@contextmanager
def _borrowing(connection: BaseDatabaseWrapper) -> Iterator[None]:
    """Keep the project's next query from failing on a connection that the block has left idle."""
    is_from_pool = connection.connection is None and connection.settings_dict["OPTIONS"].get("pool")
    check_before_next_query(connection, check=False)
    try:
        yield
    finally:
        check_before_next_query(connection)
        if is_from_pool and not connection.in_atomic_block:
            connection.close()


def _is_in_transaction(using: str) -> bool:
    connection = connections[using]
    is_manual = connection.connection is not None and not connection.autocommit
    return connection.in_atomic_block or is_manual


def _repeat[T](
    message: Message, using: str, query: Callable[[], T], find: Callable[[], T | None] | None
) -> T:
    retries = without_files = 0
    while True:
        try:
            earlier = _find_committed(message, find) if find and retries else None
            return query() if earlier is None else earlier
        except Error as error:
            if not is_outage(using, error):
                raise
            without_files = 0 if can_open_files() else without_files + 1
            if without_files >= MAX_ATTEMPTS_WITHOUT_FILES:
                raise
            if retries == 1:  # a single failure is usually a stale connection
                cause = str(error).partition("\n")[0]
                logger.warning("%s is waiting for the database: %s", log_name(message), cause)
        time.sleep(doubled(retries, first=FIRST_PAUSE, longest=MAX_PAUSE))
        retries += 1


def _find_committed[T](message: Message, find: Callable[[], T | None]) -> T | None:
    """Lock the message first, because the server may still be running the earlier attempt."""
    with write_transaction(str(message._state.db)) as (connection, _):
        for_connection(connection).settle.lock_messages([message.pk])
        return find()


def report_progress(message: Message, fraction: float | None, text: str) -> bool:
    """Store the progress; return False if the lease is lost.

    If that fails, the handler goes on, and a worker's renewer or the settle writes it later.
    """
    using = str(message._state.db)

    def write() -> bool:
        is_held = True
        with optional_write(using, f"the progress of message {message}"):
            is_held = set_progress(using, message, fraction, text)
        return is_held  # noqa: RET504 - the block may swallow an error

    try:
        return retrying(message, write)
    except SynchronousOnlyOperation:  # a coroutine has called set_progress()
        if message.delivery.phase is Phase.CLAIMED:  # by the caller, so there is no handler to fail
            raise
        return True


def confirm_lease(message: Message) -> None:
    """Renew the lease. Raises LockLost, because another worker may have finished the message.

    Raises Retry for a list that has lost only some of its leases.
    """
    messages = get_model("Message").unscoped.db_manager(message._state.db)
    held = message.delivery.members or [message]
    renewed = retrying(message, partial(messages.renew_many, held, wait=False))
    if not any(renewed):
        raise LockLost(message.queue, message.pk, "renew")
    if not all(renewed):
        raise retry_of_others()


def retry_of_others() -> Retry:
    """Return the error that repeats a list without the members whose leases have ended."""
    return Retry("a call of its list was discarded or released", delay=0.001, counts=False)


def holds_lease(message: Message) -> bool:
    """Query whether the message still has the lease that this instance was claimed under."""
    store = for_connection(connections[str(message._state.db)])
    return store.leases.held_lease(message.pk) == message.lease


def has_other_messages(message: Message) -> bool:
    """Query whether other messages of this one's queue are waiting or running."""
    queues = for_connection(connections[str(message._state.db)]).queues
    return retrying(message, partial(queues.has_others, message.queue, message.pk))


@without_mark
def run_atomically[V, T](
    message: Message,
    function: Callable[[], V],
    record: Callable[[V, int], T],
    *,
    find: Callable[[], T | None],
) -> T:
    """Call the project's function, then `record` with its value and the time, in one transaction.

    1. Begin the transaction, which `atomic` holds, and retry that during an outage.
    2. Call the function, under the project's timeouts. It is never repeated.
    3. Record and commit. Meanwhile, `committing` applies the worker's timeouts, stops the handler's
       timer and holds off interruptions.
    4. Run the commit hooks. end_commit() closes `committing` before the project's hooks run.
    5. If an outage has hidden the reply to the commit, `find` determines whether it took effect.

    Django's `Atomic.__exit__()` commits and runs the hooks, so no `with` block ends between them.
    If the queue is in a second database, the transaction on `default` commits just before step 3's.
    """
    using, has_committed = str(message._state.db), False
    committing = ExitStack()

    def end_commit() -> None:
        nonlocal has_committed
        has_committed = True
        committing.close()

    def commit_queue() -> None:
        try:
            atomic.close()  # commits, and runs the hooks
        except Error as error:
            if has_committed or _is_in_transaction(using) or not is_outage(using, error):
                raise
            if retrying(message, partial(_find_committed, message, find)) is None:
                raise

    with ExitStack() as on_default, ExitStack() as atomic:
        if has_second := is_beside_default(using):
            check_default = _begin_on_default(message, on_default)
            transaction.on_commit(commit_queue)  # the project's hooks may be slow, or raise
        retrying(message, lambda: atomic.enter_context(write_transaction(using)), lock_timeout=None)
        transaction.on_commit(end_commit, using=using)
        value = function()
        with committing:
            committing.enter_context(message.delivery.querying())
            now = committing.enter_context(limited_end(using))
            result = record(value, now)
            if has_second:
                check_default()
                on_default.close()
            else:
                commit_queue()
    return result


def _begin_on_default(message: Message, stack: ExitStack) -> Callable[[], None]:
    """Connect before the queue is locked, because that may have to wait for an outage to end."""

    def begin() -> Callable[[], None]:
        return stack.enter_context(atomic_without_lock(str(message._state.db)))

    if message.delivery.claim.is_in_worker:
        with message.delivery.querying():
            return _repeat(message, DEFAULT_DB_ALIAS, begin, None)
    return begin()


def settle_in_transaction(settlement: Settlement, *, now: int) -> None:
    """Settle the delivery in the open transaction, without waiting for its ordering group.

    Raises LockLost.
    """
    message = settlement.message
    connection = connections[str(message._state.db)]
    if connection.vendor == "postgresql" and isinstance(settlement.outcome, Completion | Rejection):
        end_without_waiting(connection, message, now=now)
    if not settle(connection, [settlement], now=now)[0]:
        raise LockLost(message.queue, message.pk, "complete")


@without_mark
def commit(settlement: Settlement, write: Callable[[int], object] | None = None) -> None:
    """Settle exactly once. A `write` receives the time, and must call settle_in_transaction().

    Raises LockLost, and the errors of `write`.
    """
    message = settlement.message
    using = str(message._state.db)
    if write or not _commit_in_batch(using, settlement):
        attempt = partial(_commit, using, settlement, write)
        retrying(message, attempt, find=partial(find_settled, settlement))


def _commit_in_batch(using: str, settlement: Settlement) -> bool:
    """Let the worker commit a completion with others, so that this thread needs no connection."""
    delivery = settlement.message.delivery
    ending = delivery.ending
    if ending.commit_in_batch is None or not isinstance(settlement.outcome, Completion):
        return False
    has_more = delivery.progress.newest or ending.on_completed or ending.follow_up
    if has_more or delivery.code.thread != get_ident() or _is_in_transaction(using):
        return False
    with delivery.querying():
        if is_committed := ending.commit_in_batch(settlement.message, settlement.outcome):
            delivery.mark_settled()
    return is_committed


@operation(retries=True)
def _commit(using: str, settlement: Settlement, write: Callable[[int], object] | None) -> bool:
    is_outermost = not _is_in_transaction(using)
    is_in_worker = settlement.message.delivery.claim.is_in_worker  # drain() may be in a transaction
    if write or not (is_in_worker and complete_alone(connections[using], settlement)):
        with restoring_states([settlement]), write_transaction(using) as (_, now):
            if write:
                write(now)
            else:
                settle_in_transaction(settlement, now=now)
    if is_outermost:
        settlement.message.delivery.mark_settled()
    return True


def find_settled(settlement: Settlement) -> bool | None:
    """Return True if an earlier attempt has settled the delivery. Raises LockLost."""
    message = settlement.message
    if holds_lease(message):
        return None
    message.state = State.LOCKED  # so that its signals are sent
    with write_transaction(str(message._state.db)) as (connection, now):
        if not settle(connection, [settlement], now=now)[0]:  # succeeds only with a receipt
            raise LockLost(message.queue, message.pk, "complete")
    message.delivery.mark_settled()
    return True
