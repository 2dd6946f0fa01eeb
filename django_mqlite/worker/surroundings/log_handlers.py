"""Keep a thread that holds SQLite's write lock from waiting for a log handler.

A log handler that saves rows waits for the write lock while it holds its own lock, so the two
threads would deadlock. Instead, the writer emits its record once its transaction has ended.
"""

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import copy_context
from copy import copy
from functools import partial
from threading import get_ident
from typing import Any

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ...utils.log_patches import part_of_logging

HANDLER_TIMEOUT = 0.02
"""Seconds that a writer waits for a log handler. One that prints is nearly always free by then."""

_postponed: dict[int, dict[int, list[Callable[[], None]]]] = {}
"""The calls that emit records, by the ids of their thread and their handler."""


@contextmanager
def postponing_log_records() -> Iterator[None]:
    """Apply the rule to all log handlers during the block, including those that tasks add."""
    handler_class: Any = logging.Handler
    wrapper_class: Any = BaseDatabaseWrapper
    handle, set_autocommit = handler_class.handle, wrapper_class.set_autocommit

    @part_of_logging
    def handle_or_postpone(self: logging.Handler, record: logging.LogRecord) -> Any:
        if self.lock is not None and _is_writer():
            return _handle_as_writer(self, record)
        return handle(self, record)

    def set_autocommit_and_emit(*arguments: Any, **options: Any) -> None:
        """Use the last call of atomic(), because on_commit() would lose records in a rollback."""
        try:
            set_autocommit(*arguments, **options)
        finally:
            if get_ident() in _postponed and not _is_writer():
                _emit_postponed()

    handler_class.handle, wrapper_class.set_autocommit = handle_or_postpone, set_autocommit_and_emit
    try:
        yield
    finally:
        handler_class.handle = handle
        if wrapper_class.set_autocommit is set_autocommit_and_emit:  # a shutdown may keep its patch
            wrapper_class.set_autocommit = set_autocommit


def _is_writer() -> bool:
    return any(
        connection.vendor == "sqlite" and connection.connection and not connection.autocommit
        for connection in connections.all(initialized_only=True)
    )


@part_of_logging
def _handle_as_writer(handler: Any, record: logging.LogRecord) -> Any:
    if not (passed := handler.filter(record)):
        return passed
    record = passed if isinstance(passed, logging.LogRecord) else record
    has_earlier = id(handler) in _postponed.get(get_ident(), ())
    if not has_earlier and handler.lock.acquire(timeout=HANDLER_TIMEOUT):
        try:
            handler.emit(record)
        finally:
            handler.lock.release()
    else:
        emit = partial(copy_context().run, _emit, handler, _frozen(record))
        with suppress(Exception):  # now, or the attempt's log would keep what the formatter removes
            handler.format(_frozen(record))
        _postponed.setdefault(get_ident(), {}).setdefault(id(handler), []).append(emit)
    return passed


def _frozen(record: logging.LogRecord) -> logging.LogRecord:
    """Return a copy with the finished text, because its arguments may change."""
    record = copy(record)
    if record.args:
        with suppress(Exception):  # the handler reports it
            record.msg, record.args = record.getMessage(), ()
    return record


def _emit_postponed() -> None:
    for calls in _postponed.pop(get_ident()).values():
        for emit in calls:
            emit()


def _emit(handler: Any, record: logging.LogRecord) -> None:
    with handler.lock:
        try:
            handler.emit(record)
        except Exception:  # noqa: BLE001 - a task that has committed must not fail now
            handler.handleError(record)
