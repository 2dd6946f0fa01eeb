"""Keep a thread that holds SQLite's write lock from waiting for a log handler.

A log handler that saves rows waits for the write lock while it holds its own lock, so the two
threads would deadlock. Instead, the writer leaves its record to the thread that uses the handler.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import Context, copy_context
from typing import Any

from django.db import connections

from .cancellation import current_activity

HANDLER_TIMEOUT = 0.02
"""Seconds that a writer waits for a log handler. One that prints is nearly always free by then."""

_postponed: dict[int, deque[tuple[Context, logging.LogRecord]]] = {}
"""The records by the id of their handler, which need not be hashable."""


@contextmanager
def postponing_log_records(using: str) -> Iterator[None]:
    """Apply the rule to all log handlers during the block, if the database is SQLite."""
    handler_class: Any = logging.Handler
    original: Callable[..., Any] = handler_class.handle

    def handle(self: logging.Handler, record: logging.LogRecord) -> Any:
        if self.lock is not None and _is_writer():
            return _handle_as_writer(self, record)
        try:
            return original(self, record)
        finally:
            _emit_postponed(self)

    if connections[using].vendor == "sqlite":
        handler_class.handle = handle
    try:
        yield
    finally:
        handler_class.handle = original


def _is_writer() -> bool:
    return any(
        connection.vendor == "sqlite" and connection.connection and not connection.autocommit
        for connection in connections.all(initialized_only=True)
    )


def _handle_as_writer(handler: Any, record: logging.LogRecord) -> Any:
    if not (passed := handler.filter(record)):
        return passed
    record = passed if isinstance(passed, logging.LogRecord) else record
    is_free = handler.lock.acquire(timeout=0 if _postponed.get(id(handler)) else HANDLER_TIMEOUT)
    if is_free or not _postpone(handler, record):
        try:
            handler.emit(record)
        finally:
            handler.lock.release()
    return passed


def _postpone(handler: Any, record: logging.LogRecord) -> bool:
    """Leave the record to the lock's owner. If there is none, acquire the lock and return False."""
    entry, waiting = (copy_context(), record), _postponed.setdefault(id(handler), deque())
    waiting.append(entry)
    if not handler.lock.acquire(blocking=False):
        return True
    if waiting and waiting[-1] is entry:
        waiting.pop()
        return False
    handler.lock.release()
    return True


def _emit_postponed(handler: Any) -> None:
    while waiting := _postponed.get(id(handler)):
        with handler.lock:
            if waiting:
                context, record = waiting.popleft()
                # Or the other delivery's timeout would cancel a query of this thread.
                context.run(current_activity.set, current_activity.get())
                try:
                    context.run(handler.emit, record)
                except Exception:  # noqa: BLE001 - another task's record must not fail this one
                    handler.handleError(record)
