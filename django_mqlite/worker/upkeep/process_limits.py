"""The limits of a process: its memory, for --max-memory, and its open files."""

import errno
import os
import time
from contextlib import ExitStack

from ..brief_calls import logger
from .registry import resident_memory

CHECK_INTERVAL = 1.0
"""Seconds between two measurements."""

SPARE_FILES = 8
"""The descriptors that a task needs to connect to the database and start a subprocess."""


def can_open_files() -> bool:
    with ExitStack() as files:
        try:
            for _ in range(SPARE_FILES):
                files.callback(os.close, os.open(os.devnull, os.O_RDONLY))
        except OSError as error:
            return error.errno != errno.EMFILE
    return True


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
