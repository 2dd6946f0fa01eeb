"""The messages that a worker with --prefetch has claimed beyond its free slots."""

import math
from collections import deque
from collections.abc import Sequence
from contextlib import suppress

from ... import timing
from ...models import Message

PATIENCE_MS = 250
"""The time within which a prefetched message has to start. After that, it is given back."""

PAUSE_MS = 2_000
"""The pause in prefetching after messages were given back. While they waited here, other workers
could not claim them."""

QUICK_MS = 100
"""A worker prefetches only if its last handler has ended within this time."""


class Prefetch:
    """The waiting messages, in claim order. Only the main loop adds them; any thread takes one."""

    def __init__(self) -> None:
        self.messages: deque[Message] = deque()
        self._was_quick = False
        self._claimed_at = self._start_by = self._paused_until = -math.inf

    @property
    def is_worthwhile(self) -> bool:
        """True if a claim has just filled every slot, and the last handler was quick."""
        now = timing.monotonic_ms()
        return self._was_quick and self._paused_until <= now < self._claimed_at + PATIENCE_MS

    @property
    def seconds_left(self) -> float:
        """The time until the waiting messages are overdue."""
        return (self._start_by - timing.monotonic_ms()) / 1_000

    def record_end(self, message: Message, ended_ms: int) -> None:
        started_ms = timing.epoch_ms(message.claimed_at) + message.delivery.claim.queued_ms
        self._was_quick = ended_ms - started_ms < QUICK_MS

    def record_full_claim(self, prefetched: Sequence[Message], *, wanted: int) -> None:
        """Add the messages of a claim that has filled every slot, and has asked for more."""
        self._claimed_at = timing.monotonic_ms()
        self._start_by = self._claimed_at + PATIENCE_MS
        self.messages += prefetched
        # Nothing could be prefetched. Pause, because each attempt costs extra statements.
        if wanted and not prefetched:
            self._paused_until = self._start_by

    def take(self) -> Message | None:
        """Remove and return the next message, unless it is overdue."""
        if (now := timing.monotonic_ms()) >= self._start_by:
            return None
        try:
            message = self.messages.popleft()
        except IndexError:
            return None
        message.delivery.claim.record_wait(int(now - self._claimed_at))
        return message

    def expire(self) -> None:
        """Let none of the waiting messages start."""
        self._start_by = -math.inf

    def has(self, message: Message) -> bool:
        return any(waiting is message for waiting in self.messages.copy())

    def take_overdue(self) -> list[Message]:
        """Remove and return the messages that must not start any longer."""
        overdue: list[Message] = []
        if self.seconds_left <= 0:
            with suppress(IndexError):
                while True:
                    overdue.append(self.messages.popleft())
        if overdue:
            self._paused_until = timing.monotonic_ms() + PAUSE_MS
        return overdue
