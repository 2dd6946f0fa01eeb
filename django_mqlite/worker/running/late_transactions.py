"""Roll back the handlers' transactions that outlast the shutdown timeout.

The exit would roll them back too, but the worker needs their locks first, to settle and release
its other messages.
"""

import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from threading import Event, Thread
from typing import NoReturn

from django.db.backends.base.base import BaseDatabaseWrapper

from ...store.base.connection_state import state_of
from ...transactions.django_internals import on_commit_first
from ..shutdown import Shutdown
from ..surroundings.handler_connections import (
    abort_transaction,
    context_connections,
    open_transactions,
)
from .interrupts import HALT_FOR, Interruption, halt
from .pool import Pool

CHECK_INTERVAL = 0.02
"""Seconds between two checks: the lock may pass to another handler that has waited for it."""


@contextmanager
def ending_late_transactions(pool: Pool, shutdown: Shutdown, timeout: float) -> Iterator[None]:
    """Roll back the handlers' transactions once the shutdown timeout has passed.

    A separate thread does this, because the main loop may be waiting for one of their locks.
    """
    is_stopping, has_ended = Event(), Event()

    def on_request() -> None:
        # Another child may roll back before this one's next check, and so pass on the write lock.
        for message in pool.running:
            message.delivery.begin_only_if(lambda: shutdown.seconds_left(timeout) > 0)
        is_stopping.set()

    shutdown.on_request(on_request)
    context_connections.clear()  # an earlier drain() may have added the caller's own connection

    def watch() -> None:
        is_stopping.wait()
        while not has_ended.wait(CHECK_INTERVAL):
            if pool.is_busy and shutdown.seconds_left(timeout) <= 0:
                _end_transactions(pool)

    watcher = Thread(target=watch, name="mqlite-shutdown", daemon=True)
    watcher.start()
    try:
        yield
    finally:
        has_ended.set()
        is_stopping.set()
        watcher.join()


def _end_transactions(pool: Pool) -> None:
    for message in pool.running:
        message.delivery.withdraw()  # an atomic task that waits for the lock must not start now
    for message in pool.running:
        with (delivery := message.delivery).guard:
            if not delivery.own_queries:  # it may be saving its result
                _end_blocks(open_transactions(delivery.code.thread))
                _end_blocks(open_transactions(delivery.code.sync_thread))
    with suppress(RuntimeError):  # a thread has just connected
        _end_blocks(context_connections)


def _end_blocks(connections: Iterable[BaseDatabaseWrapper]) -> None:
    for connection in connections:
        if connection.in_atomic_block and not state_of(connection).is_aborted:
            _halt_at_end_of_block(connection)
            # In a thread, because a database server may be slow to cancel the query.
            Thread(target=abort_transaction, args=[connection], daemon=True).start()


def _halt_at_end_of_block(connection: BaseDatabaseWrapper) -> None:
    """Pause the handler when it leaves the atomic() block that is being rolled back.

    Otherwise it would go on and report a success for work that was undone, or a failure that costs
    an attempt. The worker releases its message as interrupted instead.
    """
    until = time.monotonic() + HALT_FOR

    def pause() -> NoReturn:
        halt(until - time.monotonic())

    def leave_block() -> NoReturn:
        # Leave the block before pausing. The code around this query may hold a lock that the worker
        # needs, such as that of a log handler.
        if connection.in_atomic_block:
            raise Interruption
        pause()

    vars(connection).update(cursor=leave_block, commit=pause, rollback=pause)
    state_of(connection).is_aborted = True
    on_commit_first(connection, pause)  # for a commit that has begun, or that bypasses commit()
