"""How do the size, the options and the backlog affect the rate of a bulk task?

The task reads one row and writes one for each item, in two queries for each list. Ratios are those
to lists of 100, within a round. To repeat one part, set MQLITE_BENCHMARK_PARTS to a key of `PARTS`.
"""

import json
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from benchmarks.measure import Row, timed
from benchmarks.peers.rounds import ROUNDS, Rounds, cell, selected_keys
from benchmarks.processes import count_workers, running_worker, wait_until
from benchmarks.workers.backlogs import execute
from benchmarks.workers.list_app import tasks
from benchmarks.workers.list_app.models import Customer, Order
from benchmarks.workers.worker import analyze, is_empty
from django_mqlite.models import Message, Queue
from django_mqlite.task_backend import Draft

CUSTOMERS, KEYS, MILLION = 1_000, 50, 1_000_000
MAX_SECONDS = 2.0
"""The time after which a drain pauses its queue, and waits only for the lists that run."""

RATE, LENGTH = "items/s", "list length"

# Enqueueing a million calls would take longer than all rounds together.
COLUMNS = """queue, visible_at, enqueued_at, max_delivery_count, subject, content_type, properties,
    body"""
COPY = f"""
    INSERT INTO mqlite_messages ({COLUMNS})
    SELECT {COLUMNS} FROM mqlite_messages WHERE queue = %(queue)s ORDER BY id LIMIT %(count)s
"""
COUNT_LOCKED = "SELECT count(*) FROM mqlite_messages WHERE queue = %(queue)s AND state = 'locked'"


@dataclass(frozen=True, slots=True, kw_only=True)
class Drain:
    """A backlog of a bulk task, and the new worker that drains it in each round."""

    task: Any = tasks.hundred
    backlog: int = 10_000
    """The calls that each round enqueues; with 0, the rounds share the calls that are there."""
    text: str = ""
    processes: int = 1
    fair: bool = False

    def __call__(self) -> dict[str, float]:
        queue = paused_queue(self.task, fair=self.fair)
        options = (f"--queues={queue.name}", f"--processes={self.processes}")
        with running_worker(*options) as worker:
            self.task.enqueue_many(drafts(self.backlog, self.text))
            analyze()
            wait_until(count_workers, worker)
            seconds = drain_seconds(queue)
        done = checked_count(queue)
        lists = tasks.LISTS.stat().st_size
        tasks.LISTS.unlink()
        Order.objects.all().delete()
        delete_calls(queue.name, "true" if self.backlog else "state = 'completed'")
        return {RATE: done / seconds, LENGTH: done / lists}


@dataclass(frozen=True, slots=True, kw_only=True)
class Enqueue:
    """One call of `enqueue_many()`, without a worker."""

    task: Any

    def __call__(self) -> dict[str, float]:
        queue, items = paused_queue(self.task), drafts(10_000)
        microseconds, _ = timed(lambda: self.task.enqueue_many(items))
        delete_calls(queue.name, "true")
        return {RATE: len(items) / microseconds * 1e6}


type Cases = dict[str, Callable[[], dict[str, float]]]

PARTS: dict[str, Cases] = {
    "sizes": {
        "lists of 10": Drain(task=tasks.ten, backlog=5_000),
        "lists of 1,000": Drain(task=tasks.thousand, backlog=16_000),
    },
    "large": {"items of 10 KB": Drain(backlog=4_000, text="x" * 10_000)},
    "enqueue": {
        "enqueue_many()": Enqueue(task=tasks.hundred),
        "enqueue_many() of an ordinary task": Enqueue(task=tasks.single),
    },
    "atomic": {"atomic=True": Drain(task=tasks.atomic)},
    "processes": {"--processes 2": Drain(processes=2)},
    "keys": {
        f"{KEYS} limit keys": Drain(task=tasks.keyed),
        f"{KEYS} limit keys, fair": Drain(task=tasks.keyed, fair=True),
    },
    "million": {"a backlog of a million": Drain(task=tasks.backlogged, backlog=0)},
}


def run() -> list[Row]:
    parts = selected_keys(PARTS, kind="part")
    Customer.objects.bulk_create(Customer(pk=pk, name="Ada") for pk in range(CUSTOMERS))
    cases = {
        name: case for part in parts if part != "million" for name, case in PARTS[part].items()
    }
    rows = compare({"lists of 100": Drain(), **cases}) if cases else []
    if "million" in parts:  # last, because the large table could affect the other parts
        fill_million()
        rows += compare({"lists of 100, in another queue": Drain(), **PARTS["million"]})
    return rows


def compare(cases: Cases) -> list[Row]:
    """Measure the cases in alternating rounds; the first is the base of the ratios."""
    measured: dict[str, Rounds] = {name: [] for name in cases}
    for _ in range(ROUNDS):
        for name, case in cases.items():
            measured[name].append(case())
    base = next(iter(measured.values()))
    return [
        {
            "name": name,
            RATE: cell([own[RATE] for own in rounds], 0),
            "ratio": cell([a[RATE] / b[RATE] for a, b in zip(rounds, base, strict=True)], 2),
            LENGTH: cell([own[LENGTH] for own in rounds if LENGTH in own], 0),
        }
        for name, rounds in measured.items()
    ]


def drafts(count: int, text: str = "") -> list[Draft]:
    return [Draft([number % CUSTOMERS, number, number % KEYS, text]) for number in range(count)]


def paused_queue(task: Any, *, fair: bool = False) -> Queue:
    Queue.objects.create_queue(task.queue_name)
    queue = Queue.objects.configure(task.queue_name, fair=fair)
    queue.pause()
    return queue


def fill_million() -> None:
    queue = paused_queue(tasks.backlogged)
    count = len(tasks.backlogged.enqueue_many(drafts(10_000)))
    while count < MILLION:
        copies = min(count, MILLION - count)
        execute(COPY, queue=queue.name, count=copies)
        count += copies


def drain_seconds(queue: Queue) -> float:
    """Return the time from resuming the queue until the last completion is stored."""
    started = time.perf_counter()
    queue.resume()
    while not is_empty(queue.name) and time.perf_counter() < started + MAX_SECONDS:
        time.sleep(0.01)
    queue.pause()
    wait_until(lambda: not execute(COUNT_LOCKED, queue=queue.name))
    return time.perf_counter() - started


def checked_count(queue: Queue) -> int:
    """Return the number of completed calls; exit unless each has written exactly its own row."""
    completed = Message.objects.filter(queue=queue.name, state="completed")
    calls = (json.loads(bytes(body)) for body in completed.values_list("body", flat=True))
    expected = Counter(call["args"][0][1] for call in calls)
    written = Counter(Order.objects.values_list("number", flat=True))
    if not written or written != expected:
        raise SystemExit(f"{written.total()} rows do not match {expected.total()} completed calls.")
    return written.total()


def delete_calls(queue: str, condition: str) -> None:
    execute(f"DELETE FROM mqlite_messages WHERE queue = %(queue)s AND {condition}", queue=queue)
