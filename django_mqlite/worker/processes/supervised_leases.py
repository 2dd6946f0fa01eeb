"""The leases of a supervisor's children: renew late ones, and end those of a child that exited."""

from collections.abc import Mapping, Sequence

from ...handlers import Handler
from ...models import DeadLetter, Message, Queue
from ...verbs.statistics.workers import held_leases
from ...verbs.upkeep.sweeps import interrupt
from ..child_status import key_of
from ..delivery.executor import Executor
from ..delivery.lease_renewal import MIN_CHECK_INTERVAL

MAX_CHECK_INTERVAL = 1.0
"""Maximum seconds between two checks by the supervisor; short leases are checked more often."""


class SupervisedLeases:
    """A child renews a lease after a third of it; its supervisor does so when a third is left."""

    def __init__(self, using: str, handlers: Mapping[str, Handler], queues: Sequence[str]) -> None:
        self._using = using
        self._queues = queues
        self._executor = Executor(handlers=handlers, using=using)
        self._messages = Message.objects.db_manager(using)

    def renew(self, workers: Sequence[str]) -> float:
        """Renew the leases that expire soon; return the seconds until the next call.

        That is short enough for a third of the shortest lease, including one that starts right
        after this call. Only reads if no lease expires soon.
        """
        if late := [held.lease for held in held_leases(self._using, workers) if held.is_late]:
            self._messages.renew_leases(late, wait=False)
        queues = Queue.objects.using(self._using).filter(name__in=self._queues)
        shortest: int = min(queues.values_list("lock_duration_ms", flat=True), default=6_000)
        return min(MAX_CHECK_INTERVAL, max(MIN_CHECK_INTERVAL, shortest / 6_000))

    def is_any_discarded(self, ids: Sequence[int]) -> bool:
        letters = DeadLetter.objects.using(self._using)
        return letters.filter(pk__in=ids, dead_letter_reason="Discarded").exists()

    def fail_overdue(self, worker: str, overdue: Mapping[tuple[int, int], int]) -> bool:
        """Fail the deliveries of `SharedMemory.overdue()`; return False if one has to wait."""
        timeouts = {
            held.lease: timeout_ms
            for held in held_leases(self._using, [worker])
            if (timeout_ms := overdue.get((held.lease.id, key_of(held.lease.lock_token))))
        }
        settlements = []
        for lease, timeout_ms in timeouts.items():
            for message in self._messages.of_leases([lease]):
                message.delivery.timeout_ms = timeout_ms
                settlements.append(self._executor.timed_out(message).settlement())
        are_held, _ = self._messages.settle_and_claim(settlements, [], limit=0, worker=worker)
        return None not in are_held

    def interrupt(self, worker: str) -> None:
        """Release the messages of a killed child without counting their deliveries."""
        leases = [held.lease for held in held_leases(self._using, [worker])]
        interrupt(self._using, leases, reason="its worker process was killed")
