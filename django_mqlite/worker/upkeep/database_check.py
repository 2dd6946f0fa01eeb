"""Repeat the startup checks, because the database can be replaced under a running process."""

import math
import time

from django.db import connections

from ...exceptions import CopiedDatabase
from ...queue.upkeep import copies
from ...transactions.ids import advance_ids
from ...utils.foreign_code import get_logger
from ..shutdown import Shutdown

logger = get_logger("django_mqlite.worker")


class DatabaseCheck:
    """Check whether the database is now a restored copy, or its id sequence is behind.

    The check runs after each database error, because the worker may reconnect to another server. It
    also runs at intervals, because a pooler can switch servers without an error.
    """

    def __init__(self, using: str, shutdown: Shutdown) -> None:
        self.due_at = time.monotonic() + copies.CHECK_INTERVAL
        self._using = using
        self._shutdown = shutdown

    def run_soon(self) -> None:
        self.due_at = 0.0

    def finds_copy(self) -> bool:
        """Run the check if it is due. On a copy, request shutdown and return True, once."""
        if time.monotonic() < self.due_at:
            return False
        try:
            has_changed = copies.refuse_copy(self._using)
        except CopiedDatabase as error:
            logger.error("%s", error)
            self._shutdown.request(failed=True)
            self.due_at = math.inf
            return True
        advance_ids(connections[self._using], thorough=has_changed)
        self.due_at = time.monotonic() + copies.CHECK_INTERVAL
        return False
