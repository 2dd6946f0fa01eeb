"""The signals that follow a settle: `task_finished`, and `message_dead_lettered` after an error.

A handler thread of the task's process sends them, so that a slow receiver occupies only one slot.
"""

import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cache, partial

from django.db import connections

from ...extensions.tasks import extension_for
from ...models import Message
from ...queue.delivery.settle import Settlement, send_dead_lettered
from ...utils.foreign_code import call_briefly
from .handler_connections import handler_thread

Caller = Callable[[Callable[[], object]], None]

SLOW_AFTER = 0.2
"""Seconds after which receivers use up a slot. If quick ones did, the worker could not settle a
message and claim the next one in a single transaction."""


def is_completion_observed(message: Message) -> bool:
    if message.delivery.ending.on_completed is None:
        return False
    extension = extension_for(message.content_type)
    return extension is None or extension.observes_completions()


def send_failure(using: str, settlement: Settlement, reason: str | None, description: str) -> None:
    """Report a dead letter in the context of its handler."""
    for variable, value in (settlement.context or {}).items():
        variable.set(value)
    send_dead_lettered(using, settlement, reason, description)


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


class SignalQueue:
    """The signals that wait for a thread. `on_sent` removes a message from `pending`."""

    def __init__(
        self, using: str, on_added: Callable[[], None], on_sent: Callable[[Message], None]
    ) -> None:
        self.pending = PendingReceivers()
        self.unsent: deque[tuple[Message, Callable[[], object]]] = deque()
        self._using, self._wake_thread, self._on_sent = using, on_added, on_sent
        # Cached, because a settle calls equal callbacks only once for all its messages.
        self._diverted = cache(lambda send: partial(self._add_completed, send))

    def add(self, message: Message, send: Callable[..., object], *arguments: object) -> None:
        self.pending.add(message)
        self.unsent.append((message, partial(send, *arguments)))
        self._wake_thread()

    def divert(self, settlement: Settlement) -> None:
        """Make the settle add its signals here, instead of sending them in the main loop."""
        message = settlement.message
        if settlement.error is not None:
            send = partial(send_failure, self._using, replace(settlement))
            settlement.on_dead_lettered = partial(self.add, message, send)
        elif message.delivery.ending.on_completed is not None:
            message.delivery.ending.signal_with(
                self._diverted(message.delivery.ending.on_completed)
            )

    def _add_completed(self, send: Callable[..., object], messages: Sequence[Message]) -> None:
        if is_completion_observed(messages[0]):
            for message in messages:
                self.add(message, send, [message])

    def send(self, call: Caller) -> None:
        """Send the waiting signals in this thread."""
        while self.unsent:
            try:
                message, send = self.unsent.popleft()
            except IndexError:
                return
            self._wake_thread()
            call(send)
            self._on_sent(message)

    def send_aside(self, call: Caller, seconds: float) -> None:
        """Send the waiting signals in a new thread, and wait for it at most this long."""

        def send() -> None:
            with handler_thread(self._using):
                self.send(call)
            connections.close_all()

        if self.unsent:
            call_briefly(send, seconds)
