"""Count a worker's runs by task in memory, and add them to the database with its registration.

Each task has one row per queue, which all workers add to.
"""

from collections import defaultdict, deque
from itertools import islice

from django.db.backends.base.base import BaseDatabaseWrapper

from ...types import State
from ..store.statistics import statistics_store
from .counting import OUTCOMES, Durations, duration_class, histogram, outcome_of
from .task_counts import (
    CLASSES,
    LAST_RUNS,
    EndedAttempt,
    Period,
    TaskCounts,
    aged,
    from_json,
    last_success,
    merged,
    to_json,
)
from .task_jumps import jumps

MAX_TASKS = 200
"""The most pairs of a task and a queue that are counted by name."""

MAX_NAME_LENGTH = 255

OTHER_TASKS = "(other)"
"""The name under which the runs beyond these limits are counted. Its queue is ""."""

REPLACEABLE_AFTER_MS = 86_400_000
"""The time without a run after which a row may make room for another task."""

ROWS_PER_WRITE = 32
"""Keeps the transaction short. The other tasks are first in the next write."""

type Key = tuple[str, str]
"""A task and a queue."""

OTHER: Key = (OTHER_TASKS, "")

type Ended = tuple[int, int, str, int, int]
"""The fields of an EndedAttempt, with the message's state instead of the outcome."""

type Similar = tuple[int, str, int, int]
"""The second, the state, and the classes of wait and run time that runs share."""

UNTIMED = -1
"""Replaces the classes of a run whose worker died, because nobody knows when it ended."""

NOT_FAILED = frozenset({State.COMPLETED, State.DEFERRED})


class _Unwritten:
    """The runs of one task in one queue that are not in the database yet."""

    __slots__ = ("last_failure", "last_runs", "run_ms", "similar", "wait_ms")

    def __init__(self) -> None:
        self.similar: defaultdict[Similar, int] = defaultdict(int)
        self.last_runs: deque[Ended] = deque(maxlen=LAST_RUNS)
        self.last_failure: Ended | None = None
        self.wait_ms = self.run_ms = 0

    def counts(self) -> TaskCounts:
        """Return the counts, with a period for each second."""
        outcomes = dict.fromkeys(OUTCOMES, 0)
        seconds: defaultdict[int, dict[Similar, int]] = defaultdict(dict)
        for similar, count in self.similar.items():
            second, state, _wait, _run = similar
            outcomes[outcome_of(state)] += count
            if state != State.DEFERRED:
                seconds[second][similar] = count
        total = _period(0, self.similar)
        last_runs = list(map(_as_run, self.last_runs))
        return TaskCounts(
            last_success_ms=last_success(last_runs) if total.completed else 0,
            periods=[_period(second * 1000, runs) for second, runs in seconds.items()],
            last_runs=last_runs,
            last_failure=_as_run(self.last_failure) if self.last_failure else None,
            outcomes=list(outcomes.values()),
            wait=Durations(total.wait_classes, self.wait_ms),
            run=Durations(total.run_classes, self.run_ms),
        )


def _period(began_ms: int, similar: dict[Similar, int]) -> Period:
    completed = 0
    waits, runs = defaultdict[int, int](int), defaultdict[int, int](int)
    for (_second, state, wait, run), count in similar.items():
        completed += count if state == State.COMPLETED else 0
        if run != UNTIMED:
            waits[wait] += count
            runs[run] += count
    times = (histogram(counts, classes=CLASSES) for counts in (waits, runs))
    return Period(began_ms, completed, sum(similar.values()) - completed, *times)


def _as_run(ended: Ended) -> EndedAttempt:
    ended_at, id, state, waited_ms, ran_ms = ended
    return EndedAttempt(ended_at, id, outcome_of(state), max(0, waited_ms), max(0, ran_ms))


class TaskCounter:
    """The runs of one worker that it has yet to write. The counter is truthy if there are any."""

    def __init__(self) -> None:
        self._unwritten: dict[Key, _Unwritten] = {}

    def __bool__(self) -> bool:
        return bool(self._unwritten)

    def add(self, task: str, queue: str, ended: Ended) -> None:
        """Count a run of a task."""
        runs = self._unwritten.get((task, queue)) or self._begin((task, queue))
        now, _id, state, waited_ms, ran_ms = ended
        runs.similar[now // 1000, state, duration_class(waited_ms), duration_class(ran_ms)] += 1
        if waited_ms > 0:  # the clocks of two machines differ
            runs.wait_ms += waited_ms
        if ran_ms > 0:
            runs.run_ms += ran_ms
        runs.last_runs.append(ended)
        if state not in NOT_FAILED:
            runs.last_failure = ended

    def add_lost(self, task: str, queue: str, ended: Ended) -> None:
        """Count a run that ended with its worker as failed, and leave it out of the times."""
        runs = self._unwritten.get((task, queue)) or self._begin((task, queue))
        now, _id, state, *_times = ended
        runs.similar[now // 1000, state, UNTIMED, UNTIMED] += 1
        runs.last_runs.append(ended)
        runs.last_failure = ended

    def _begin(self, key: Key) -> _Unwritten:
        if len(self._unwritten) >= MAX_TASKS or not 0 < len(key[0]) <= MAX_NAME_LENGTH:
            key = OTHER
        if key not in self._unwritten:
            self._unwritten[key] = _Unwritten()
        return self._unwritten[key]

    def _added(self, key: Key, stored: TaskCounts, *, now: int) -> TaskCounts:
        counts = merged([stored, self._unwritten[key].counts()], now=now)
        return aged(counts, jumps_at=[jump.since_ms for jump in jumps(counts.periods)], now=now)

    def write(self, connection: BaseDatabaseWrapper, *, now: int, is_last: bool) -> None:
        """Add runs to the rows of their tasks, as the last step of a write transaction.

        The runs are forgotten before the commit: if its answer is lost, writing them again could
        count them twice. Only the last write of a worker waits for other workers, and writes all.
        """
        store = statistics_store(connection)
        if not store.lock_tasks(wait=is_last):
            return
        keys = list(islice(self._unwritten, None if is_last else ROWS_PER_WRITE))
        written_at = store.task_times()
        for key in keys:
            row = key if _make_room(connection, key, written_at, now=now) else OTHER
            stored = from_json(store.task_counts(*row))
            store.write_task_counts(*row, to_json(self._added(key, stored, now=now)), now=now)
            written_at[row] = now
        for key in keys:
            del self._unwritten[key]


def _make_room(
    connection: BaseDatabaseWrapper, key: Key, written_at: dict[Key, int], *, now: int
) -> bool:
    """Return whether the key may have a row. At the limit, delete one that has long been idle."""
    named = written_at.keys() - {OTHER}
    if key == OTHER or key in named or len(named) < MAX_TASKS:
        return True
    oldest = min(named, key=written_at.__getitem__)
    if now - written_at[oldest] < REPLACEABLE_AFTER_MS:
        return False
    statistics_store(connection).delete_task_counts(*oldest)
    del written_at[oldest]
    return True
