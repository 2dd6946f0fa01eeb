"""Traffic on a fake clock: real messages, which workers deliver and count at given rates."""

import io
from dataclasses import dataclass
from typing import Any

from django.core.management import call_command

from django_mqlite.models import Message
from django_mqlite.queue.upkeep.sweeps import activate_due, expire
from tests.support.task_runs import new_entry


def mqlite_output(*arguments: str) -> str:
    call_command("mqlite", *arguments, stdout=(output := io.StringIO()))
    return output.getvalue()


def arrive(count: int, **options: Any) -> None:
    if count:
        Message.objects.enqueue_many("jobs", range(count), **options)


@dataclass
class Traffic:
    """The producers and workers of the queue `jobs`. The clock starts on a full minute."""

    clock: Any
    workers: int = 1

    def __post_init__(self) -> None:
        self.clock.advance(-self.clock.ms % 60_000 / 1_000)
        self._entries = [new_entry() for _ in range(self.workers)]
        self.heartbeat()

    def run(
        self,
        *,
        minutes: float,
        arrivals: int = 0,
        completions: int = 0,
        failures: int = 0,
        retry_after: int = 3_600,
        heartbeat: bool = True,
        **options: Any,
    ) -> None:
        """Let time pass in steps of 15 s; the numbers are per minute."""
        for _ in range(round(minutes * 4)):
            activate_due("default", limit=100)
            expire("default", limit=100)
            arrive(arrivals // 4, **options)
            count = (completions + failures) // 4
            claimed = Message.objects.claim("jobs", limit=count) if count else []
            Message.objects.complete_many(claimed[failures // 4 :])
            for message in claimed[: failures // 4]:
                message.abandon(delay=retry_after)
            for number, message in enumerate(claimed):
                self._entries[number % self.workers].observer.delivery_ended(message)
            self.clock.advance(15)
            if heartbeat:
                self.heartbeat()

    def heartbeat(self) -> None:
        for entry in self._entries:
            entry.set_queues(("jobs",))
            entry.refresh(in_flight=0)

    def stop(self) -> None:
        for entry in self._entries:
            entry.remove()
        self._entries = [new_entry() for _ in range(self.workers)]
