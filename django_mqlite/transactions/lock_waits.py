"""Wait for a lock far longer than the project's timeout, for a write that would otherwise be lost.

The holder of the lock may itself be waiting for that write. Such a deadlock blocks every writer on
SQLite, so the wait is shorter while a transaction of this process is open.

A request never waits longer than the project's timeout: a few waiting requests would occupy every
worker of the web server, until it kills them.
"""

import os
import sys
import time
from collections.abc import Callable
from contextvars import ContextVar
from threading import get_ident
from traceback import walk_stack
from typing import Any
from weakref import WeakValueDictionary

from asgiref.sync import AsyncToSync
from django.db import OperationalError, connections

from ..store.base.connection_state import state_of
from ..utils.foreign_code import get_logger
from .django_internals import is_in_test_case
from .outages import is_locked, is_on_old_snapshot
from .own_connections import past_wrappers, second_connection
from .requests import is_in_request

logger = get_logger("django_mqlite")

MAX_WAIT = 600.0
"""Seconds after which no further attempt begins."""

MAX_WAIT_FOR_SUSPECT = 60.0
"""Seconds to wait for a transaction that may be waiting for this write."""

WARNING_INTERVAL = 60.0
PAUSE = 0.05

blocks_event_loop = ContextVar("mqlite_blocks_event_loop", default=False)

_is_logging = ContextVar("mqlite_is_logging_write", default=False)

_tracked: WeakValueDictionary[int, Any] = WeakValueDictionary()


def track_connection(connection: Any, **_: Any) -> None:
    """Record the process and the thread of a connection. A receiver of connection_created."""
    state = state_of(connection)
    state.pid, state.thread, state.used_at = os.getpid(), get_ident(), time.monotonic()
    _tracked[id(connection)] = connection


def tracked_connections() -> list[Any]:
    """Return the connections of all threads. One thread can have several."""
    return [connection for ref in _tracked.valuerefs() if (connection := ref())]


def log_without_recursion(log: Callable[..., object], *args: object) -> None:
    """Log a line about a write. If a log handler sends a task, that neither logs nor waits."""
    if not _is_logging.get():
        token = _is_logging.set(True)
        try:
            log(*args)
        finally:
            _is_logging.reset(token)


def write_when_unlocked(using: str, write: Callable[[], object], subject: str) -> None:
    """Call `write` until no lock prevents it. It must be safe to repeat if a transaction fails.

    It is called only once in the caller's transaction, a request, or a loop such as a worker's.
    """
    connection = connections[using]
    started = warns_at = time.monotonic()
    suspects: dict[object, float] = {}
    while True:
        try:
            write()
        except OperationalError as error:
            may_wait = not (_has_transaction(connection) or state_of(connection).serves_loop)
            if _is_logging.get() or not (may_wait and is_locked(connection, error)):
                raise
            if is_on_old_snapshot(connection, error):
                break
            now, others = time.monotonic(), _other_transactions(connection)
            suspects = {suspect: suspects.get(suspect, now) for suspect in others}
            ends = [started + MAX_WAIT, *(at + MAX_WAIT_FOR_SUSPECT for at in suspects.values())]
            if is_in_request() or now >= min(ends) or any(map(_waits_for_caller, others)):
                raise
            if now >= warns_at:
                warns_at = now + WARNING_INTERVAL
                text = "%s is waiting for a lock in database %r, for up to %.0f s more"
                log_without_recursion(logger.warning, text, subject, using, min(ends) - now)
        else:
            return
        time.sleep(PAUSE)
    with second_connection(using):  # the first cannot write until its iterator() has ended
        past_wrappers(connections[using], lambda: write_when_unlocked(using, write, subject))


def _has_transaction(connection: Any) -> bool:
    is_manual = connection.connection is not None and not connection.autocommit
    return bool(connection.in_atomic_block or is_manual)


def _other_transactions(connection: Any) -> list[Any]:
    """Return this process's connections to the database, under any alias, with a transaction."""
    return [
        other
        for other in tracked_connections()
        if str(other.settings_dict["NAME"]) == str(connection.settings_dict["NAME"])
        and state_of(other).pid == os.getpid()
        and _has_transaction(other)
        and not other.closed_in_transaction
    ]


def _waits_for_caller(other: Any) -> bool:
    """Return whether the connection's transaction cannot end until the caller has returned.

    The caller passes that it blocks an event loop, but cannot know whether another thread waits for
    a coroutine. asgiref has no list of such threads, so only that thread's stack shows it.
    """
    thread = state_of(other).thread
    if thread == get_ident() or is_in_test_case(other):
        return True
    frame = sys._current_frames().get(thread or 0)  # noqa: SLF001
    if frame is None or not blocks_event_loop.get():
        return False
    # An idle thread of sync_to_async() has a transaction only if a coroutine is going to end it.
    is_idle = frame.f_globals.get("__name__") == "concurrent.futures.thread"
    return is_idle or any(f.f_code is AsyncToSync.__call__.__code__ for f, _ in walk_stack(frame))
