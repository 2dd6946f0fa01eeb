"""Decide whether a message that its child is late to start would start sooner elsewhere."""

from collections import deque
from collections.abc import Iterable

from ...models import Message
from .child import Child

REMEMBERED = 10_000


class TakeBack:
    """Take a message back whenever that is certain to help it, but only once if it may help.

    Otherwise, children that all hold the GIL for a while would pass it around without running it.
    """

    def __init__(self) -> None:
        self._tried: deque[int] = deque(maxlen=REMEMBERED)

    def choose(
        self, late: list[Message], child: Child, children: Iterable[Child], *, is_silent: bool
    ) -> list[Message]:
        """Return the late messages of the child that should return to their queues."""
        others = [c for c in children if c is not child and c.is_accepting and c.is_responsive]
        if child.is_stopped or any(other.free and not other.load for other in others):
            return late
        if not (others or is_silent):  # after a long silence, another worker gets a chance
            return []
        untried = [message for message in late if message.pk not in self._tried]
        self._tried += (message.pk for message in untried)
        return untried
