"""Decide whether a message that its child is late to start would start sooner elsewhere."""

from collections import deque
from collections.abc import Iterable
from datetime import datetime

from ...models import Message
from .child import Child

REMEMBERED = 10_000
"""The number of recent take-backs that a worker remembers."""


class TakeBack:
    """Take a message back whenever that is certain to help it, but only once if it may help.

    Otherwise, children that all hold the GIL for a while would pass it around without running it.
    """

    def __init__(self) -> None:
        self._tried: deque[tuple[int, datetime]] = deque(maxlen=REMEMBERED)
        """The id and the due time of each message, so that its retry gets another chance."""

    def choose(
        self, late: list[Message], child: Child, children: Iterable[Child], *, is_silent: bool
    ) -> list[Message]:
        """Return the late messages of the child that should return to their queues."""
        others = [c for c in children if c is not child and c.is_accepting and c.is_responsive]
        if child.is_stopped or any(other.free and not other.load for other in others):
            return late
        # If the child is silent, another worker may be able to start the messages.
        if not (is_silent or any(other.free for other in others)):
            return []
        untried = [m for m in late if (m.pk, m.visible_at) not in self._tried]
        self._tried += ((m.pk, m.visible_at) for m in untried)
        return untried
