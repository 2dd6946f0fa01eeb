"""Store the states that a running task reports, where others can read them at once."""

import math
import time
from collections.abc import Callable
from contextlib import ExitStack
from threading import get_ident
from typing import Any

from django.db import Error, connections

from ..transactions import SHORT_LOCK_TIMEOUT, service_connection
from ..utils.foreign_code import get_logger

logger = get_logger("django_mqlite.worker")

FREQUENT = 1.0
"""Seconds between two states below which their connection stays open for the next one."""


class LiveStates:
    """The second connection of a task that calls update_state() inside atomic() on PostgreSQL."""

    def __init__(self, using: str, thread: int | None) -> None:
        """Only `thread`, which runs the task and will call close(), keeps the connection open."""
        self._using, self._thread = using, thread
        self._second: Any = None
        self._closing = ExitStack()
        self._written_at = -math.inf
        self._has_failed = False

    def write(self, write: Callable[[], bool]) -> bool:
        """Call `write` beside the task's transaction; return False if it has not stored the state.

        The caller then stores it in the transaction, which locks its row. So after an error, no
        later state is tried: each would wait for that lock.
        """
        if self._has_failed:
            return False
        if get_ident() != self._thread:  # a connection belongs to one thread
            is_stored = (other := LiveStates(self._using, get_ident())).write(write)
            self._has_failed |= other._has_failed
            return is_stored
        first, is_kept = connections[self._using], False
        try:
            self._use_second()
            is_stored = write()
            is_kept = time.monotonic() - self._written_at < FREQUENT
            return is_stored
        except Error as error:
            self._has_failed, cause = True, str(error).partition("\n")[0]
            logger.warning("a task's states are invisible until its transaction ends: %s", cause)
            return False
        finally:
            connections[self._using], self._written_at = first, time.monotonic()
            if not is_kept:
                self.close()

    def _use_second(self) -> None:
        is_new = self._second is None
        if is_new:
            self._second = connections.create_connection(self._using)
        connections[self._using] = self._second
        if is_new:
            service = service_connection(self._using, lock_timeout=SHORT_LOCK_TIMEOUT)
            self._closing.callback(self._second.close)
            self._closing.enter_context(service)

    def close(self) -> None:
        """Close the connection, if it is open."""
        self._second = None
        self._closing.close()
