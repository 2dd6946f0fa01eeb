"""Threads per queue: the numbers in `--queues mail:2,default:6`, and which threads are free."""

import fnmatch
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from ...models import Message
from ...queue.delivery.claim import Shares
from ..options import DEFAULT_THREADS, MAX_THREADS, WorkerOptions
from .startup import NotReady


def threads_by_queue(queues: Sequence[str], given: Mapping[str, int | None]) -> dict[str, int]:
    """Return the threads of each of these queues that has its own.

    `given` has the names and patterns of --queues, in order. A queue takes the number of its name,
    or else that of the first pattern that matches it.
    """
    numbers = {queue: given[_entry_of(queue, given)] for queue in queues if given}
    return {queue: number for queue, number in numbers.items() if number is not None}


def _entry_of(queue: str, given: Mapping[str, int | None]) -> str:
    if queue in given:
        return queue
    return next(pattern for pattern in given if fnmatch.fnmatch(queue, pattern))


def total_threads(queues: Sequence[str], own: Mapping[str, int], threads: int | None) -> int:
    """Return the threads of a process; `threads` is the value of --threads, if it is given.

    Raises NotReady if a queue would have no thread, or a thread no queue.
    """
    reserved = sum(own.values())
    sharing = [queue for queue in queues if queue not in own]
    start = f"The numbers in --queues add up to {reserved:,} threads"
    if reserved + bool(sharing) > MAX_THREADS:
        raise NotReady(
            f"{start}, and a process has at most {MAX_THREADS:,} for all its queues: lower the "
            "numbers. The number of a pattern counts for each queue that matches it."
        )
    if not sharing:
        if threads not in (None, reserved):
            raise NotReady(f"{start}, but --threads is {threads:,}: leave out --threads.")
        return reserved
    threads = threads or DEFAULT_THREADS
    if threads <= reserved:
        raise NotReady(
            f"{start}, so --threads {threads:,} leaves none for queue {sharing[0]!r}: give every "
            f"queue a number, or set --threads to more than {reserved:,}."
        )
    return threads


def free_threads(options: WorkerOptions, processes: Iterable[Iterable[Message]]) -> Shares:
    """Return the free threads of each queue that has its own; None stands for the other queues.

    `processes` has the running messages of each process.
    """
    own = options.queue_threads
    threads: dict[str | None, int] = {None: options.threads - sum(own.values())}
    threads.update(own.items())
    free = dict.fromkeys(threads, 0)
    for running in processes:
        busy = Counter(message.queue if message.queue in own else None for message in running)
        for queue, count in threads.items():
            free[queue] += max(0, count - busy[queue])
    return free


def full_queues(queues: Iterable[str], free: Shares | None) -> set[str]:
    """Return the queues that have no free thread because of the numbers in --queues."""
    return {queue for queue in queues if free.get(queue, free[None]) == 0} if free else set()
