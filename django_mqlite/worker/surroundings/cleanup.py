"""Clean up after a delivery, so that nothing carries over to the next one.

Open transactions are rolled back, and SQLite's half-read cursors are closed. If a rollback has
undone the handler's own settle, the worker settles the message as if there had been none.
"""

import threading
import time
import traceback
from contextlib import suppress
from types import FrameType

from django.db import Error, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created
from django.db.models import Q
from django.dispatch import receiver

from ...models import Message
from ...queue.delivery.state import Delivery
from ...store.base.connection_state import state_of
from ...transactions import is_in_transaction
from ...transactions.django_internals import check_before_next_query
from ...transactions.stale_connections import install_pool_checks
from ...types import State
from ...utils.foreign_code import get_logger
from .sqlite_cursors import close_unread_cursors

logger = get_logger("django_mqlite.worker")

IDLE_AFTER = 0.1
"""Seconds between two deliveries of a thread after which its connections may have been dropped."""


def end_sessions_if_stopped(delivery: Delivery) -> None:
    """Do not pass the PostgreSQL sessions of a stopped handler on to the next one.

    The handler may have been stopped at any point, so the state of its sessions is unknown.
    """
    if delivery.timer.is_overdue or delivery.code.is_stop_requested or delivery.claim.is_lost:
        for connection in connections.all(initialized_only=True):
            if hasattr(driver := connection.connection, "end_reuse"):
                driver.end_reuse()


def clear_frame_locals(error: BaseException | None) -> None:
    """Clear the local variables of the frames in the error's traceback, and of their callers.

    Some of them, for example in asgiref and Django's database errors, refer to the error. Such a
    cycle would keep objects of the handler alive, for example a half-read query, until the garbage
    collector runs. Errors are ignored, because clearing a frame can run foreign code.
    """
    if error is None:
        return
    seen: set[int] = set()
    errors: list[BaseException | None] = [error]
    with suppress(Exception):
        while errors:
            error = errors.pop()
            if error is None or id(error) in seen:
                continue
            seen.add(id(error))
            for frame, _ in traceback.walk_tb(error.__traceback__):
                _clear(frame)
            caller = error.__traceback__ and error.__traceback__.tb_frame.f_back
            while caller and _clear(caller):
                caller = caller.f_back
            errors += [error.__cause__, error.__context__]
            if isinstance(error, BaseExceptionGroup):
                errors += error.exceptions


def _clear(frame: FrameType) -> bool:
    """Clear the frame if it has ended; return whether it has."""
    try:
        frame.clear()
    except RuntimeError:  # an error that several deliveries raise has frames that still run
        return False
    return True


def sync_state_from_database(message: Message) -> None:
    """Mark the message as locked again if the handler's own settle was rolled back.

    The worker then settles the delivery.
    """
    for member in () if message.delivery.is_settled else message.delivery.members:
        sync_state_from_database(member)
    if message.state == State.LOCKED:
        return
    messages = Message.unscoped.using(message._state.db)
    with suppress(Exception):  # if the query fails, a lease that is left expires
        # An operator's discard may have waited for the rollback, and then succeeded. The worker has
        # to settle then too, or the messages behind this one would keep waiting for its
        # cancellation lease.
        is_unsettled = Q(lock_token=message.claimed_token) | Q(dead_letter_reason="Discarded")
        if messages.filter(is_unsettled, pk=message.pk).exists():
            message.state = State.LOCKED


class _OfThread(threading.local):
    has_used_server = False
    """True once the thread has connected to a database other than SQLite."""

    checked_at = 0.0


_of_thread = _OfThread()


@receiver(connection_created)
def _remember_server(connection: BaseDatabaseWrapper, **kwargs: object) -> None:
    if connection.vendor != "sqlite":
        _of_thread.has_used_server = True


def close_old_connections() -> None:
    """Close this thread's connections that have outlived CONN_MAX_AGE, except those to SQLite.

    A server or a firewall may have ended them while the thread was idle, so after a pause the
    others are tested before their next query. Django skips that test for a pooled connection, so
    the pools get a check of their own.
    """
    install_pool_checks()  # another thread may have opened a pool
    if not _of_thread.has_used_server:  # listing the connections is slow
        return
    before, _of_thread.checked_at = _of_thread.checked_at, time.monotonic()
    was_idle = _of_thread.checked_at - before >= IDLE_AFTER
    for connection in connections.all(initialized_only=True):
        if connection.vendor != "sqlite" and not connection.in_atomic_block:
            if was_idle:
                check_before_next_query(connection)
            close_at = getattr(connection, "close_at", None)
            if close_at is not None and time.monotonic() >= close_at:
                with suppress(Error):
                    connection.close()


def clean_up_connections() -> list[str]:
    """Prepare the connections for the next message; return aliases with a rolled-back transaction.

    SQLite connections do not go stale, and reopening one costs more than a message, so they are
    closed only after an error. Other connections follow Django's rule. Errors are logged and never
    raised, because they would end the thread while the lease of its message is renewed forever.
    """
    rolled_back = []
    for connection in connections.all(initialized_only=True):
        try:
            if is_in_transaction(connection) and not _was_dropped_while_idle(connection):
                rolled_back.append(connection.alias)
            _clean_up(connection)
        except Exception:
            logger.exception("discarding a broken connection to database %r", connection.alias)
            del connections[connection.alias]
    return rolled_back


def _was_dropped_while_idle(connection: BaseDatabaseWrapper) -> bool:
    """Return True if the server has closed a connection that was in autocommit.

    The driver's status is then "unknown", which looks like an open transaction. The delivery would
    fail with TransactionLeftOpen although nothing was rolled back.
    """
    return connection.autocommit and bool(getattr(connection.connection, "closed", False))


def _clean_up(connection: BaseDatabaseWrapper) -> None:
    connection.queries_log.clear()  # with DEBUG, Django keeps all queries
    if connection.in_atomic_block or state_of(connection).is_aborted:
        _close(connection)
        del connections[connection.alias]  # closed inside a block, it could not be reopened
    elif connection.vendor != "sqlite" and not is_in_transaction(connection):
        check_before_next_query(connection, check=False)
        connection.close_if_unusable_or_obsolete()
    elif connection.errors_occurred or _left_open(connection):
        _close(connection)
    else:
        close_unread_cursors(connection)


def _left_open(connection: BaseDatabaseWrapper) -> bool:
    """Return True if the handler left a transaction open or turned autocommit off.

    An open transaction would hold the write lock of the file as long as this thread lives.
    """
    if connection.connection is None:
        return False
    is_autocommit_changed = connection.autocommit != connection.settings_dict["AUTOCOMMIT"]
    return is_autocommit_changed or is_in_transaction(connection)


def _close(connection: BaseDatabaseWrapper) -> None:
    if connection.vendor == "sqlite" and connection.connection is not None:
        connection.connection.rollback()
        close_unread_cursors(connection)  # otherwise SQLite keeps the closed connection open
    connection.close()
