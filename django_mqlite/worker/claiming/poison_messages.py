"""Run a message alone after two deaths of its worker, so that it cannot kill other deliveries."""

import time
from collections.abc import Sequence

from ...models import Message
from ...types import Abandonment
from ...utils.error_text import is_interruption, stored_failures
from ...verbs.delivery.settle import Settlement

DEATHS = ("django_mqlite.exceptions.WorkerDied", "django_mqlite.exceptions.LeaseExpired")
"""The errors of a delivery whose worker died. Another machine only sees the lease expire."""

MAX_WAIT = 60.0
"""Seconds that a worker waits for its handlers; after that, a suspect runs beside them."""


def is_suspect(message: Message) -> bool:
    """Return True if the worker died during each of the message's last two deliveries."""
    if message.delivery_count < 3 or message.delivery.read_error is not None:
        return False
    failures = [error for error in stored_failures(message.errors) if not is_interruption(error)]
    return [error.get("class") in DEATHS for error in failures[-2:]] == [True, True]


def give_back(suspect: Message) -> Settlement:
    """Return the settlement that postpones a suspect without counting its delivery."""
    uncounted = Abandonment(delay_ms=round(MAX_WAIT * 1_000), counts=False)
    reason = "its worker has died twice, so it waits until it can run alone"
    return Settlement(suspect, uncounted, reason)


class PoisonMessages:
    """Decide which claimed messages start, and hold back claims for a suspect.

    A suspect that cannot start is given back for MAX_WAIT, so that it stops no other worker, and
    recalled when this one is empty. If it waited under its lease, it would use up its timeout, and
    the next death would count against it.
    """

    def __init__(self) -> None:
        self._waiting: list[Message] = []
        self._until = 0.0
        self._runs_alone = False
        self._waited_in_vain: set[int] = set()

    def holds_back(self, *, is_busy: bool) -> bool:
        """Return True if the worker must claim nothing but a suspect."""
        self._runs_alone = self._runs_alone and is_busy
        if self._waiting and time.monotonic() >= self._until:  # they are due again by themselves
            if is_busy and not self._runs_alone:
                self._waited_in_vain = {message.pk for message in self._waiting}
            self._waiting = []
        return self._runs_alone or bool(self._waiting)

    def set_aside(self, messages: Sequence[Message], *, is_busy: bool) -> list[Message]:
        """Return those of the claimed messages that must not start now."""
        suspects = [message for message in messages if is_suspect(message)]
        if suspects and not is_busy and len(suspects) == len(messages):
            self._runs_alone = True
            suspects = suspects[1:]
        elif suspects:
            in_vain, self._waited_in_vain = self._waited_in_vain, set()
            suspects = [message for message in suspects if message.pk not in in_vain]
        if suspects and not self._waiting:
            self._until = time.monotonic() + MAX_WAIT
        self._waiting += suspects
        return suspects

    def next_suspect(self) -> Message | None:
        """Return the suspect that an empty worker recalls, if one waits."""
        return self._waiting.pop(0) if self._waiting else None
