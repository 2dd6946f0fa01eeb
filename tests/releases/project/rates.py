"""Queues with a rate, and a consumer on a fake clock. The code of both releases runs this."""

import json
import sys
from itertools import product

from django_mqlite import enqueue_many
from django_mqlite.models import Message, Queue
from django_mqlite.testing import FakeClock
from django_mqlite.worker.upkeep.reaper import core_sweeps

PERIOD_MS = 60_000
STEP_MS = 2_500

QUEUES = {
    f"{option}-{count}-{steps}": (option, count, steps)
    for option, count, steps in product(("rate", "rate_per_key"), (3, 30), (1, 10, 26))
}
"""The option, its count, and the number of steps before the upgrade in which the queue is busy."""


def create_queues():
    for name, (option, count, _) in QUEUES.items():
        Queue.objects.create_queue(name, **{option: (count, PERIOD_MS / 1_000)})
        enqueue_many(name, range(4 * count), limit_key="a" if option == "rate_per_key" else None)


def consume(first_step, last_step):
    """Take all that the rates allow at each step, and print the times; the upgrade is at step 0."""
    starts = {name: [] for name in QUEUES}
    with FakeClock() as clock:
        zero = clock.ms + 10**12  # after every enqueue
        for step in range(first_step, last_step + 1):
            clock.ms = zero + step * STEP_MS
            core_sweeps()["schedules activated"]("default", limit=999)
            for name, (_, _, steps) in QUEUES.items():
                if step > -steps:
                    taken = Message.objects.claim_and_delete(name, limit=99)
                    starts[name] += [step * STEP_MS] * len(taken)
    sys.stdout.write(f"starts {json.dumps(starts)}\n")
