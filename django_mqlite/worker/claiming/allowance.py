"""The limits of a worker that runs handlers in its own process: --max-messages and --max-memory."""

import sys

from ..options import WorkerOptions
from ..upkeep.memory_limit import Memory


class Allowance:
    """The messages that a worker has claimed, and may still claim.

    A worker with children has no limit here, because each child has its own.
    """

    def __init__(self, options: WorkerOptions) -> None:
        self.claimed = 0
        self._limit = (not options.children and options.max_messages) or sys.maxsize
        self._memory = Memory(None if options.children else options.max_memory_mb)
        self._is_embedded = options.embedded
        has_limit = options.max_messages or options.max_memory_mb is not None
        self.is_limited = bool(has_limit) and not options.children

    @property
    def left(self) -> int:
        """The number of messages that the worker may still claim."""
        return max(0, self._limit - self.claimed)

    @property
    def is_used_up(self) -> bool:
        return self.claimed >= self._limit or self._is_over_memory_limit

    @property
    def started_over_memory_limit(self) -> bool:
        """True if the process exceeded its limit before it claimed a message."""
        return self._is_over_memory_limit and self.claimed == 0

    @property
    def _is_over_memory_limit(self) -> bool:
        return (self.claimed > 0 or not self._is_embedded) and self._memory.exceeded
