"""Store the states that a running task reports, where others can read them at once."""

import math
import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

from django.db import Error, connections

from ...transactions import (
    SHORT_LOCK_TIMEOUT,
    beside_callers_transaction,
    is_lock_timeout,
    service_connection,
)
from ...transactions.own_connections import past_wrappers
from ...utils.foreign_code import get_logger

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
