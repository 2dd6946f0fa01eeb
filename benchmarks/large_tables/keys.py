"""What do a claim and its completion cost with a limit per key, or in a fair queue?

The queues alternate, and a new message replaces each claimed one, so the backlogs stay the same.
The last column is the position of a new key's message behind ten keys with 1,000 messages each.
"""

import statistics
from functools import partial
from itertools import count

from benchmarks.measure import Row, timed
from benchmarks.workers.worker import analyze, claim_and_complete
from django_mqlite import Draft, enqueue, enqueue_many
from django_mqlite.models import Message, Queue

LIMIT = 3
LIMITED = {"max_in_flight_per_key": LIMIT}
OPTIONS = {"no option": {}, f"{LIMIT} per key": LIMITED, "fair": {"fair": True}}
SATURATED = f"{LIMIT} per key, behind a saturated key"
ONE_KEY = {"100 of one key, µs": (1, 100), "100,000 of one key, µs": (1, 100_000)}
BACKLOGS = ONE_KEY | {"100,000 keys, µs": (100_000, 1)}
"""The columns, with the number of keys and of each key's messages."""

BODY = b"x" * 256
SAMPLES = 300

_queue_numbers = count()


def run() -> list[Row]:
    queues = {
        (name, column): filled(options, *size)
        for name, options in OPTIONS.items()
        for column, size in BACKLOGS.items()
    }
    for column, size in ONE_KEY.items():
        queue = queues[SATURATED, column] = filled(LIMITED, *size)
        Message.objects.claim(queue.name, limit=LIMIT, lock_duration=3_600)
    analyze()
    samples: dict[tuple[str, str], list[float]] = {cell: [] for cell in queues}
    for _ in range(SAMPLES):
        for (name, column), queue in queues.items():
            enqueue(queue.name, BODY, limit_key="1" if name == SATURATED else "0")
            samples[name, column].append(timed(partial(claim_and_complete, queue.name, 1))[0])
    costs = {cell: round(statistics.median(values)) for cell, values in samples.items()}
    positions = {name: newcomers_position(filled(OPTIONS[name], 10, 1_000)) for name in OPTIONS}
    return [
        {
            "name": name,
            **{column: costs.get((name, column), "–") for column in BACKLOGS},
            "newcomer's position": positions.get(name, "–"),
        }
        for name in (*OPTIONS, SATURATED)
    ]


def filled(options: dict[str, object], keys: int, each: int) -> Queue:
    """Return a new queue with the messages of each key in a row."""
    queue = Queue.objects.create_queue(f"keys-{next(_queue_numbers)}", **options)
    names = (str(key) for key in range(keys) for _ in range(each))
    enqueue_many(queue.name, [Draft(BODY, limit_key=name) for name in names])
    return queue


def newcomers_position(queue: Queue) -> int:
    """Claim and complete 8 messages at a time until a new key's message is delivered."""
    newcomer = enqueue(queue.name, BODY, limit_key="newcomer")
    delivered: list[int] = []
    while claimed := Message.objects.claim(queue.name, limit=8):
        Message.objects.complete_many(claimed)
        delivered += [message.pk for message in claimed]
        if newcomer in claimed:
            break
    return delivered.index(newcomer.pk) + 1
