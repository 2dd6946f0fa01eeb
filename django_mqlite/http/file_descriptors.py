"""Keep a server working, and its log short, when clients use up its file descriptors."""

import asyncio
import math
import time
from typing import Any

from ..utils.foreign_code import get_logger
from ..utils.platforms import system

logger = get_logger("django_mqlite.http")

RESERVED = 64
"""The descriptors that connections must leave for the database and for imports."""

QUIET_SECONDS = 60


class Descriptors:
    """The limit of connections, and warnings that are logged once a minute."""

    def __init__(self) -> None:
        self._max_connections = _max_connections()
        self._logged_at: dict[str, float] = {}

    def admits(self, connections: int) -> bool:
        """Return whether the server may have this many connections; log a warning if not."""
        if connections <= self._max_connections:
            return True
        if self._is_new("limit"):
            logger.warning(
                "new connections are closed while %d are open; raise the limit of open files",
                self._max_connections,
            )
        return False

    def log_loop_error(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """Log an error of the event loop, which repeats a failed accept() thousands of times."""
        if self._is_new(type(context.get("exception")).__name__):
            loop.default_exception_handler(context)

    def _is_new(self, kind: str) -> bool:
        now = time.monotonic()
        is_new = now - self._logged_at.get(kind, -math.inf) >= QUIET_SECONDS
        if is_new:
            self._logged_at[kind] = now
        return is_new


def _max_connections() -> float:
    limit = system.max_open_files()
    return limit if limit == math.inf else max(limit - RESERVED, limit // 2)
