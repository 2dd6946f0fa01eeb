"""Count the messages that the clients of a broker complete, and add them to the database's totals.

A total that included the counts in one process's memory would decrease when the process restarts,
or when another one answers the next scrape. Prometheus reads a decrease as a restart from 0.
"""

from collections import Counter, defaultdict
from threading import Lock
from typing import Any

from django.db import Error

from ... import timing
from ...exceptions import MqliteError
from ...transactions import in_callers_transaction, write_transaction
from ...utils.foreign_code import get_logger
from .delivery_stats import client_counters, keep_counters

logger = get_logger("django_mqlite.http")

WRITE_INTERVAL_MS = 15_000


class ClientCounts:
    """The completions that this process has not written yet. Threads may share it."""

    def __init__(self) -> None:
        self._unwritten: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self._written_at: int | None = None
        self._lock = Lock()

    def count(self, *, using: str, queue: str, **facts: Any) -> None:
        """Receive the signal message_completed; write the counts if that is due."""
        now = timing.now_ms()
        with self._lock:
            self._unwritten[using][queue] += 1
            if self._written_at is None:
                self._written_at = now
            is_due = abs(now - self._written_at) >= WRITE_INTERVAL_MS
        if is_due:
            self.write(using)

    def write(self, using: str) -> None:
        """Add the counts to the totals in the database; keep them if that fails.

        Nothing is written in the caller's transaction, which may be rolled back.
        """
        if using not in self._unwritten or in_callers_transaction(using):
            return
        with self._lock:
            counts, self._written_at = self._unwritten.pop(using, None), None
        if not counts:
            return
        try:
            with write_transaction(using) as (connection, now):
                keep_counters(connection, client_counters(counts), now=now)
        except (Error, MqliteError) as error:
            logger.warning("the completions of clients were not counted yet: %s", error)
            with self._lock:
                self._unwritten[using].update(counts)
