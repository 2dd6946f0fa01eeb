"""The signals that follow a settle: `task_finished`, and `message_dead_lettered` after an error.

A handler thread of the task's process sends them, so that a slow receiver occupies only one slot.
"""

import time

from ...extensions.tasks import extension_for
from ...models import Message

SLOW_AFTER = 0.2
"""Seconds after which receivers use up a slot. If quick ones did, the worker could not settle a
message and claim the next one in a single transaction."""


def is_completion_observed(message: Message) -> bool:
    if message.delivery.on_completed is None:
        return False
    extension = extension_for(message.content_type)
    return extension is None or extension.observes_completions()


class PendingReceivers(dict[str | None, tuple[Message, float]]):
    """The messages of one process whose receivers have not returned, by lock token."""

    def add(self, message: Message) -> None:
        self[message.claimed_token] = message, time.monotonic() + SLOW_AFTER

    def remove(self, token: str | None) -> bool:
        """Return whether this has freed a slot."""
        return self.pop(token)[1] <= time.monotonic()

    @property
    def slow(self) -> list[Message]:
        if not self:
            return []
        return [message for message, at in self.copy().values() if at <= time.monotonic()]
