"""The calls of tasks that are running or waiting now. Reads only, and a bounded number of rows."""

from collections import Counter
from collections.abc import Collection
from typing import NamedTuple

from django.db import connections

from ...types import UNFINISHED, State
from ..store.calls import CallGroup, calls_store

MAX_COUNTED = 2_000
"""The most messages of each state that are read; the queues that have any share this number."""


class CallCounts(NamedTuple):
    """The unfinished calls by task and queue. In `partial_queues`, the counts are lower bounds."""

    running: Counter[tuple[str, str]]
    waiting: Counter[tuple[str, str]]
    partial_queues: set[str]

    def of(self, task: str, queues: Collection[str]) -> tuple[int, int, bool]:
        """Return the running and the waiting calls of a task, and whether it may have more."""
        return (
            sum(self.running[task, queue] for queue in queues),
            sum(self.waiting[task, queue] for queue in queues),
            not self.partial_queues.isdisjoint(queues),
        )

    @property
    def tasks(self) -> set[tuple[str, str]]:
        """Each task that has an unfinished call, with its queue."""
        return {*self.running, *self.waiting}


def call_groups(using: str, states: Collection[str], *, limit: int) -> list[CallGroup]:
    """Group the first messages of these states by queue, state and task."""
    return calls_store(connections[using]).groups(states, limit=limit)


def call_counts(using: str) -> CallCounts:
    """Count the unfinished calls of every task, with one statement."""
    counts = CallCounts(Counter(), Counter(), set())
    read: Counter[tuple[str, str]] = Counter()
    for group in call_groups(using, UNFINISHED, limit=MAX_COUNTED):
        read[group.queue, group.state] += group.messages
        if read[group.queue, group.state] >= group.limit:
            counts.partial_queues.add(group.queue)
        if group.task:
            counter = counts.running if group.state == State.LOCKED else counts.waiting
            counter[group.task, group.queue] += group.messages
    return counts
