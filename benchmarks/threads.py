"""How many messages per second do handlers of 0, 5 and 50 ms reach with more threads?"""

from benchmarks.measure import Row
from benchmarks.worker import drain
from django_mqlite.models import Queue

PER_THREAD = {0: 300, 5: 100, 50: 15}
"""The backlog for each thread, by the milliseconds that a handler waits."""


def run() -> list[Row]:
    Queue.objects.create_queue("noop")
    return [
        {
            "name": f"{threads} threads",
            **{
                f"{ms} ms": round(
                    drain(1, threads, "FULL", backlog=count * threads, sleep_ms=ms)[0]
                )
                for ms, count in PER_THREAD.items()
            },
        }
        for threads in (4, 8, 16, 32)
    ]
