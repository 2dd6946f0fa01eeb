"""The slots that registered workers have for one queue, and the leases that occupy them."""

from collections.abc import Iterable, Sequence

from django.db import connections

from ... import timing
from ...queue.workers import HeldLease, held_leases
from ...store import for_connection
from ...types import WorkerRecord
from ..lists import one_per_start
from ..store.statistics import statistics_store


def slots_for(queue: str, serving: Iterable[WorkerRecord]) -> int:
    """Return how many messages of the queue the workers that serve it can handle at once."""
    return sum(
        worker.queue_slots.get(queue, worker.slots - sum(worker.queue_slots.values()))
        for worker in serving
    )


def receivers_in_slots(queue: str, serving: Iterable[WorkerRecord]) -> int:
    """Return how many of the queue's slots are certainly blocked by receivers."""
    return sum(max(0, w.receivers - w.slots + slots_for(queue, [w])) for w in serving)


def _competes(queue: str, held: HeldLease, worker: WorkerRecord) -> bool:
    """Return True if the worker's lease occupies a slot that the queue could use."""
    other = held.lease.queue
    return other == queue or not (queue in worker.queue_slots or other in worker.queue_slots)


def running_leases(using: str, workers: Sequence[str]) -> list[HeldLease]:
    """Return the live leases of these workers, the oldest first; of a list, only its first one."""
    leases = sorted(held_leases(using, workers), key=lambda held: (-held.ran_ms, held.lease.id))
    return one_per_start(leases, lambda held: held.lease.lock_token)


def leases_in_slots(using: str, queue: str, serving: Sequence[WorkerRecord]) -> list[HeldLease]:
    """Return the live leases that occupy the queue's slots in these workers. Reads only."""
    workers = {worker.worker: worker for worker in serving}
    leases: dict[str, list[HeldLease]] = {name: [] for name in workers}
    for held in running_leases(using, list(workers)):
        if _competes(queue, held, workers[held.worker]):
            leases[held.worker].append(held)
    # A worker's other leases are those of prefetched messages.
    return [held for name, own in leases.items() for held in own[: workers[name].slots]]


class BusySlots:
    """The occupied slots of workers, read once for all queues.

    Single leases are read only for workers whose queues have their own slots.
    """

    def __init__(self, using: str, workers: Sequence[WorkerRecord]) -> None:
        divided = [worker.worker for worker in workers if worker.queue_slots]
        undivided = [worker.worker for worker in workers if not worker.queue_slots]
        self._counts = busy_slots(using, undivided)
        self._leases: dict[str, list[HeldLease]] = {}
        for held in running_leases(using, divided) if divided else ():
            self._leases.setdefault(held.worker, []).append(held)

    def of(self, queue: str, serving: Iterable[WorkerRecord]) -> int:
        """Return how many of the queue's slots in these workers are occupied."""
        return sum(
            # The rest is prefetched.
            min(
                self._counts.get(worker.worker, 0) + receivers_in_slots(queue, [worker]),
                worker.slots,
            )
            + sum(_competes(queue, held, worker) for held in self._leases.get(worker.worker, ()))
            for worker in serving
        )


def busy_slots(using: str, workers: Sequence[str]) -> dict[str, int]:
    """Return the number of live leases and lists that each of these workers holds. Reads only."""
    if not workers:
        return {}
    now = timing.now_ms()
    return dict(statistics_store(connections[using]).busy_slots(workers, now=now))


def unstopped_calls(using: str) -> list[str]:
    """Return the worker of each discarded or timed-out call whose code still uses a slot."""
    calls = for_connection(connections[using]).cancellations.stored()
    return [call.worker or "" for call in one_per_start(calls, lambda call: call.lock_token)]
