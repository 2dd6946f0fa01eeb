"""How many messages per second do handlers of 0, 5 and 50 ms reach with more threads?"""

from collections import defaultdict
from itertools import product
from statistics import median

from benchmarks.measure import Row
from benchmarks.workers.worker import drain
from django_mqlite.models import Queue

PER_THREAD = {0: 300, 5: 100, 50: 15}
"""The backlog for each thread, by the milliseconds that a handler waits."""


ROUNDS = 3
THREADS = (4, 8, 16, 32)


def run() -> list[Row]:
    Queue.objects.create_queue("noop")
    rates = defaultdict(list)
    for _, ms, threads in product(range(ROUNDS), PER_THREAD, THREADS):
        rate, _ = drain(1, threads, "FULL", backlog=PER_THREAD[ms] * threads, sleep_ms=ms)
        rates[threads, ms].append(rate)
    return [
        {
            "name": f"{threads} threads",
            **{f"{ms} ms": round(median(rates[threads, ms])) for ms in PER_THREAD},
        }
        for threads in THREADS
    ]
