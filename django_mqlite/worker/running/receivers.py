"""The signals that follow a settle: `task_finished`, and `message_dead_lettered` after an error.

A handler thread of the task's process sends them, and its slot is busy until the receivers return.
Only a prefetched message and a postponed settle free the slot earlier.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from django.db import connections

from ...models import Message
from ...queue.delivery.settle import Settlement, WriteResult, send_dead_lettered
from ...queue.lists.members import leased
from ...queue.lists.settles import dead_letters_of
from ...types import State
from ...utils.foreign_code import call_briefly
from ..surroundings.handler_connections import handler_thread

type Caller = Callable[[Callable[[], object]], None]


class Signals:
    """The signals of one settlement, which the main loop then leaves to this object."""

    def __init__(self, using: str, settlement: Settlement) -> None:
        self.message = settlement.message
        self._using, self._settlement = using, replace(settlement)  # a copy, to avoid a cycle
        self._on_completed = self.message.delivery.ending.on_completed
        self._result = WriteResult(is_committed=False)
        self.message.delivery.ending.signal_with(None)

    def record(self, result: WriteResult) -> bool:
        """Return False after a settle that has scheduled a retry, or has found the lease lost."""
        self._result = result
        has_failed = result.dead_letter or any(member.dead_letter for member in result.members)
        return bool(has_failed or self._completed)

    @property
    def _completed(self) -> list[Message]:
        return [message for message in leased([self.message]) if message.state == State.COMPLETED]

    def send(self) -> None:
        for dead_letter in dead_letters_of(self._settlement, self._result):
            for variable, value in (self._settlement.context or {}).items():
                variable.set(value)
            send_dead_lettered(self._using, *dead_letter)
        if self._on_completed is not None and (completed := self._completed):
            self._on_completed(completed)


class SignalQueue:
    """The signals that wait for their settle or for a thread. `on_sent` frees the slot."""

    def __init__(
        self, using: str, wake_thread: Callable[[], None], on_sent: Callable[[Message], None]
    ) -> None:
        self.in_slots: dict[int, Message] = {}
        """The finished messages that use up a slot until their receivers have returned."""
        self.unsent: deque[Signals] = deque()
        self._using, self._wake_thread, self._on_sent = using, wake_thread, on_sent
        self._is_sending_aside = False

    def keep_slot(self, message: Message) -> None:
        self.in_slots[id(message)] = message

    def free_slot(self, message: Message) -> None:
        self.in_slots.pop(id(message), None)

    def divert(self, settlement: Settlement) -> None:
        """Make the settle add its signals here, instead of sending them in the main loop."""
        settlement.on_written = partial(self._add, Signals(self._using, settlement))

    def _add(self, signals: Signals, result: WriteResult) -> None:
        if signals.record(result):
            self.keep_slot(signals.message)
            self.unsent.append(signals)
            self._wake_thread()
        else:
            self._on_sent(signals.message)

    def send(self, call: Caller) -> None:
        """Send the waiting signals in this thread."""
        while self.unsent:
            try:
                signals = self.unsent.popleft()
            except IndexError:
                return
            self._wake_thread()
            call(signals.send)
            self._on_sent(signals.message)

    def send_aside(self, call: Caller, seconds: float) -> None:
        """Send the waiting signals in one further thread, and wait for it at most this long."""

        def send() -> None:
            self.send(call)
            self._is_sending_aside = False

        if self.unsent and not self._is_sending_aside:
            self._is_sending_aside = True
            send_aside(self._using, send, seconds)


def send_aside(using: str, send: Callable[[], None], seconds: float) -> None:
    """Call receivers in a new thread, and wait for it at most this long."""

    def run() -> None:
        with handler_thread(using):
            send()
        connections.close_all()

    call_briefly(run, seconds)
