"""The signals that follow a settle: `task_finished`, and `message_dead_lettered` after an error.

A handler thread of the task's process sends them, and its slot is busy until the receivers return.
"""

from collections.abc import Callable
from dataclasses import replace

from django.db import connections

from ...extensions.tasks import extension_for
from ...queue.delivery.settle import Settlement, send_dead_lettered
from ...types import State
from ...utils.foreign_code import call_briefly
from .handler_connections import handler_thread
from .result import is_settled


def may_have_receivers(settlement: Settlement) -> bool:
    message = settlement.message
    if settlement.error is None:
        if message.delivery.ending.on_completed is None:
            return False
        extension = extension_for(message.content_type)
        if extension and not extension.observes_completions():
            return False
    return not is_settled(message)


class Signals:
    """The signals of one settlement, which the main loop then leaves to this object."""

    def __init__(self, using: str, settlement: Settlement) -> None:
        self.message = settlement.message
        self._using, self._settlement = using, replace(settlement)  # a copy, to avoid a cycle
        self._on_completed = self.message.delivery.ending.on_completed
        self._dead_letter: tuple[str | None, str] | None = None
        self.message.delivery.ending.signal_with(None)
        settlement.on_dead_lettered = self._record_dead_letter

    def _record_dead_letter(self, reason: str | None, description: str) -> None:
        self._dead_letter = reason, description

    @property
    def are_due(self) -> bool:
        """False after a settle that has scheduled a retry, or has found the lease lost."""
        return self._dead_letter is not None or self.message.state == State.COMPLETED

    def send(self) -> None:
        if self._dead_letter is not None:
            for variable, value in (self._settlement.context or {}).items():
                variable.set(value)
            send_dead_lettered(self._using, self._settlement, *self._dead_letter)
        elif self._on_completed is not None:
            self._on_completed([self.message])


def send_aside(using: str, send: Callable[[], None], seconds: float) -> None:
    """Call receivers in a new thread, and wait for it at most this long."""

    def run() -> None:
        with handler_thread(using):
            send()
        connections.close_all()

    call_briefly(run, seconds)
