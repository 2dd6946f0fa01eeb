"""The limit on the memory of a process: --max-memory."""

import os
import time

from ...utils.process_identity import resident_memory
from ..brief_logger import logger

CHECK_INTERVAL = 1.0
"""Seconds between two measurements after the start."""

TOO_LOW = (
    "the memory limit of %d MB is too low: the project's imports alone use %.0f MB, before any "
    "task. Raise --max-memory, or Celery's worker_max_memory_per_child, well above that"
)
GROWN = (
    "the process has grown from %.0f MB after its imports to %.0f MB, more than the memory limit "
    "of %d MB; it is shutting down"
)


class Memory:
    """The resident memory of this process, compared with `limit_mb` if it is set."""

    def __init__(self, limit_mb: int | None) -> None:
        self._limit_mb = limit_mb
        self._check_at = 0.0
        self._start_mb: float | None = None
        self._exceeded = False

    @property
    def exceeded(self) -> bool:
        """True if the process has used more than the limit. Read it first before any task."""
        if self._limit_mb is not None and not self._exceeded and time.monotonic() >= self._check_at:
            used_mb = resident_memory(os.getpid()) / 2**20
            self._exceeded = used_mb > self._limit_mb
            if self._start_mb is None:
                self._start_mb = used_mb
                if self._exceeded:
                    logger.warning(TOO_LOW, self._limit_mb, used_mb)
            elif self._exceeded:
                logger.warning(GROWN, self._start_mb, used_mb, self._limit_mb)
            else:
                self._check_at = time.monotonic() + CHECK_INTERVAL
        return self._exceeded
