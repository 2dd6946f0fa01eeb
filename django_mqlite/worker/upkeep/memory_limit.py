"""The limit on the memory of a process: --max-memory."""

import os
import time

from ...utils.process_identity import resident_memory
from ..brief_logger import logger

CHECK_INTERVAL = 1.0
"""Seconds between two measurements."""


class Memory:
    """The resident memory of this process, compared with `limit_mb` if it is set."""

    def __init__(self, limit_mb: int | None) -> None:
        self._limit_mb = limit_mb
        self._check_at = 0.0
        self._exceeded = False

    @property
    def exceeded(self) -> bool:
        """True if the process has used more than the limit; checked at most once a second."""
        if self._limit_mb is not None and time.monotonic() >= self._check_at:
            self._check_at = time.monotonic() + CHECK_INTERVAL
            used_mb = resident_memory(os.getpid()) / 2**20
            if used_mb > self._limit_mb and not self._exceeded:
                logger.warning(
                    "the process uses %.0f MB, more than --max-memory; it is shutting down", used_mb
                )
                self._exceeded = True
        return self._exceeded
