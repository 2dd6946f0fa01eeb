"""The health of the queues: what an operator has to act on, and what to keep an eye on."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import islice
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from .. import timing
from ..exceptions import CopiedDatabase, MqliteError
from ..formatting import format_duration
from ..handlers.periodic import all_schedules
from ..schedules import Schedule
from ..timing import epoch_ms
from ..transactions.ids import Lag, find_lag
from ..types import QueueOverview, ScheduleRecord, State, TaskWarning, WorkerRecord
from .inspection.task_warnings import longest_running, task_warnings
from .schedules.records import stored_schedules
from .schedules.statuses import runtime_findings
from .sending.match_counts import match_counts
from .statistics.task_stats import TaskStats, task_stats
from .statistics.workers import dead_workers, registered_workers, split_by_life
from .support.base import get_model
from .upkeep.copies import refusal
from .upkeep.storage import disk_free, oldest_transaction, wal_bytes

LARGE_WAL = 128 * 1024 * 1024
"""Bytes: twice sqlite_options()'s `journal_size_limit`, to which checkpoints truncate the log."""

LOW_DISK = 100 * 1024 * 1024
"""Bytes: with less space, a busy project may fill the disk within minutes."""

LONG_TRANSACTION = 600
"""Seconds: vacuum removes nothing that was deleted since the transaction began."""

MAX_LISTED = 10
"""The most schedules created at run time that are named for one kind of problem."""

RESTART_MS = 15_000
"""The time for which due messages may have no worker, for example during a deployment."""

SILENT_AFTER_MS = 3_600_000
"""How old a subscription without messages must be."""

MAX_DUE_AGE_MS = 60_000
"""The time for which messages may be due, unless the caller passes another limit."""

UNSERVED, LATE, STUCK = "unserved", "late", "stuck"
OVERDUE, FAILING = "overdue", "failing"


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueProblem:
    """A problem of a queue. `code` is UNSERVED, LATE or STUCK; `text` is for people."""

    queue: str
    code: str
    text: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ScheduleProblem:
    """A problem of a recurring schedule. `code` is OVERDUE or FAILING; `text` is for people.

    `count` is above 1 if further schedules have the same problem and are not listed.
    """

    schedule: str
    code: str
    text: str
    count: int = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Health:
    """Facts for a monitoring system. Ages are in seconds, None without a due message or worker.

    `wal_bytes` is None on a server. `oldest_transaction_age` is the age of the oldest transaction
    that keeps vacuum from removing deleted rows, None on SQLite.

    `disk_free` is None without a file. What follows it is no problem in itself. `retrying` messages
    are scheduled after a failed delivery, `recent_dead_letters` died in the last hour, and
    `busy_queues` have due messages that wait for a slot. `lost_workers` have not been seen for a
    minute, or died in the last hour. `silent_subscriptions` have a filter that has matched none of
    the published messages, or they are at least an hour old and have had no message in the last
    day, unlike another subscription of the same topic. Paused queues are included only in
    `retrying` and `recent_dead_letters`.

    `jumped_tasks` have become much slower or fail much more often, and `task_warnings` are about
    single calls. Only health() reads these two. They are not problems, because a liveness probe
    would then restart workers that are not at fault.

    `copy` is the error with which workers refuse the database, and `lag` is that of the sequence of
    messages. Both are problems, and only health() reads them.
    """

    queue_problems: tuple[QueueProblem, ...]
    schedule_problems: tuple[ScheduleProblem, ...]
    oldest_due_age: float | None
    last_poll_age: float | None
    live_workers: int
    wal_bytes: int | None
    oldest_transaction_age: int | None
    disk_free: int | None
    retrying: int
    recent_dead_letters: int
    busy_queues: tuple[str, ...]
    paused_schedules: tuple[str, ...]
    lost_workers: tuple[str, ...]
    silent_subscriptions: tuple[str, ...]
    jumped_tasks: tuple[TaskStats, ...] = ()
    task_warnings: tuple[TaskWarning, ...] = ()
    copy: CopiedDatabase | None = None
    lag: Lag | None = None

    @property
    def is_disk_low(self) -> bool:
        return self.disk_free is not None and self.disk_free < LOW_DISK

    @property
    def problems(self) -> tuple[str, ...]:
        """The problems of the queues, the schedules, the database and its disk."""
        texts = [str(self.copy)] if self.copy else []
        texts += lag_problems(self.lag)
        texts += [problem.text for problem in self.queue_problems]
        texts += [problem.text for problem in self.schedule_problems]
        if self.is_disk_low:
            texts.append(f"The disk of the database has only {self.disk_free:,} bytes left.")
        texts += [*wal_problems(self.wal_bytes), *transaction_problems(self.oldest_transaction_age)]
        return tuple(texts)

    @property
    def healthy(self) -> bool:
        return not self.problems


def health(using: str, *, max_age_ms: int = MAX_DUE_AGE_MS) -> Health:
    """Return the health of the queues and their database. Reads only.

    Problems are: due messages that no worker serves, messages of any priority that have been due
    for longer than `max_age_ms`, messages that have waited as long behind the head of their group
    while nothing works on the head, recurring schedules that nothing dispatches or whose message
    cannot be enqueued, a large write-ahead log, a disk that is nearly full, a copy that workers
    refuse, a sequence that is behind the ids, and on PostgreSQL a transaction that has been open
    for more than 10 minutes. Paused queues and schedules, and the messages behind a waiting
    workflow, are ignored, because they are meant to wait.
    """
    workers = registered_workers(using)
    live, _lost = split_by_life(workers)
    overviews = get_model("Queue").objects.db_manager(using).overview(live)
    dead = dead_workers(using, workers)
    queues = {"", *(overview.stats.queue for overview in overviews)}
    tasks = task_stats(using, includes=lambda task, queue: queue in queues)
    return replace(
        health_of(overviews, workers, using=using, max_age_ms=max_age_ms, dead=dead),
        jumped_tasks=tuple(task for task in tasks if task.jumps),
        task_warnings=tuple(task_warnings(using, overviews, live, longest_running(using))),
        copy=refusal(using),
        lag=find_lag(connections[using], thorough=False),
    )


def health_of(
    overviews: Sequence[QueueOverview],
    workers: Iterable[WorkerRecord],
    *,
    using: str,
    max_age_ms: int = MAX_DUE_AGE_MS,
    dead: Iterable[WorkerRecord] = (),
) -> Health:
    """Return the health of these queues and their database, as health() does.

    `workers` are the registered workers, live or not. `dead` are those that died in the last hour.
    """
    now = timing.now_ms()
    live, lost = split_by_life(workers)
    active = [overview for overview in overviews if not overview.stats.paused]
    due_since = [at for overview in active if (at := overview.stats.due_since_ms) is not None]
    schedules, paused = _schedules(using, max_age_ms=max_age_ms, now=now)
    created, paused_created = _created_schedules(using, max_age_ms=max_age_ms, now=now)
    polls = [now - worker.seen_at for worker in live if worker.queues]
    return Health(
        queue_problems=tuple(_problems(active, max_age_ms=max_age_ms, now=now)),
        schedule_problems=(*schedules, *created),
        oldest_due_age=(now - min(due_since)) / 1000 if due_since else None,
        last_poll_age=min(polls) / 1000 if polls else None,
        live_workers=len(polls),
        wal_bytes=wal_bytes(using),
        oldest_transaction_age=oldest_transaction(using),
        disk_free=disk_free(using),
        retrying=sum(overview.stats.retrying for overview in overviews),
        recent_dead_letters=sum(overview.stats.recent_dead_letters for overview in overviews),
        busy_queues=tuple(overview.stats.queue for overview in active if overview.is_busy),
        paused_schedules=(*paused, *paused_created),
        lost_workers=tuple(worker.worker for worker in (*lost, *dead)),
        silent_subscriptions=tuple(_silent_subscriptions(overviews, using=using, now=now)),
    )


def _silent_subscriptions(
    overviews: Sequence[QueueOverview], *, using: str, now: int
) -> Iterator[str]:
    has_messages = {
        overview.stats.queue: any(overview.stats.counts.values())
        or any(period.completed or period.failed for period in overview.half_hours)
        for overview in overviews
    }
    rows = get_model("Subscription").objects.using(using).order_by("topic", "subscription")
    by_topic: dict[str, list[Any]] = {}
    for subscription in rows.only("topic", "created_at", "filter"):
        if subscription.pk in has_messages:
            by_topic.setdefault(subscription.topic, []).append(subscription)
    counts = match_counts(using, {row.pk: row.filter for rows in by_topic.values() for row in rows})
    for subscriptions in by_topic.values():
        is_topic_used = any(has_messages[subscription.pk] for subscription in subscriptions)
        for subscription in subscriptions:
            name, created_at = subscription.pk, subscription.created_at
            age = now - (epoch_ms(created_at) if created_at else 0)
            is_left_out = is_topic_used and not has_messages[name] and age >= SILENT_AFTER_MS
            if is_left_out or (name in counts and counts[name].matches_nothing):
                yield name


def _problems(
    overviews: Iterable[QueueOverview], *, max_age_ms: int, now: int
) -> Iterator[QueueProblem]:
    for overview in overviews:
        queue = overview.stats.queue
        if problem := _due_problem(overview, max_age_ms=max_age_ms, now=now):
            code, text = problem
            yield QueueProblem(queue=queue, code=code, text=f"Queue {queue} {text}")
        if text := _stuck_problem(overview, max_age_ms=max_age_ms, now=now):
            yield QueueProblem(queue=queue, code=STUCK, text=f"Queue {queue} {text}")


def _due_problem(overview: QueueOverview, *, max_age_ms: int, now: int) -> tuple[str, str] | None:
    if overview.stats.due_since_ms is None:
        return None
    age = now - overview.stats.due_since_ms
    if overview.workers == 0 and age > min(max_age_ms, RESTART_MS):
        return UNSERVED, "has due messages, but no live worker serves it."
    if age <= max_age_ms:
        return None
    busy = f"; all {overview.slots} slots of its workers are busy" if overview.is_busy else ""
    return LATE, f"has had a due message for {age / 1000:.0f} s{busy}."


def _stuck_problem(overview: QueueOverview, *, max_age_ms: int, now: int) -> str:
    """Return a text if messages wait for a head that no worker can take, or ""."""
    head = overview.head
    if head is None or head.is_waiting_run or now - head.blocked_since_ms <= max_age_ms:
        return ""
    if head.state == State.DEFERRED:
        return f"has messages that wait for #{head.id}, which is waiting to be activated."
    if head.state == State.SCHEDULED and head.visible_at_ms > now:
        due = format_duration(head.visible_at_ms - now)
        action = "retried" if head.is_retry else "due"
        return f"has messages that wait for #{head.id}, which is {action} in {due}."
    return ""


def _schedules(using: str, *, max_age_ms: int, now: int) -> tuple[list[ScheduleProblem], list[str]]:
    """Return the problems of the schedules, and the names of those that are paused."""
    try:
        schedules = all_schedules()
    except (ImproperlyConfigured, MqliteError):
        return [], []  # the system checks report errors in the project's code
    if not schedules:
        return [], []
    stored = stored_schedules(using)
    problems, paused = [], []
    for name, schedule in sorted(schedules.items()):
        if (latest := stored.latest(name)) and latest.paused:
            paused.append(name)
        elif problem := _schedule_problem(
            schedule, stored.records.get(name), max_age_ms=max_age_ms, now=now
        ):
            code, text = problem
            text = f"Schedule {name} {text}"
            problems.append(ScheduleProblem(schedule=name, code=code, text=text))
    return problems, paused


def _created_schedules(
    using: str, *, max_age_ms: int, now: int
) -> tuple[list[ScheduleProblem], list[str]]:
    """Return the same as _schedules() for the schedules created at run time."""
    paused, errors, due = runtime_findings(using, due_before=now - min(max_age_ms, RESTART_MS))
    failing = _summarized(FAILING, errors, lambda error: f"cannot enqueue its message: {error}")
    return [*failing, *_summarized(OVERDUE, due, lambda at: _overdue_text(now - at))], paused


def _summarized(
    code: str, facts: Mapping[str, Any], describe: Callable[[Any], str]
) -> Iterator[ScheduleProblem]:
    """Yield a problem for each of the first schedules; the last one also counts the others."""
    for number, (name, fact) in enumerate(islice(facts.items(), MAX_LISTED), 1):
        others = len(facts) - number if number == MAX_LISTED else 0
        subject = f"Schedule {name}, like {others:,} more," if others else f"Schedule {name}"
        text = f"{subject} {describe(fact)}"
        yield ScheduleProblem(schedule=name, code=code, text=text, count=1 + others)


def _overdue_text(age_ms: int) -> str:
    return f"has been due for {format_duration(age_ms)}, and no worker or reaper has dispatched it."


def _schedule_problem(
    schedule: Schedule, record: ScheduleRecord | None, *, max_age_ms: int, now: int
) -> tuple[str, str] | None:
    if record is None:
        return OVERDUE, "is not dispatched: start a worker or reaper that has it."
    if record.definition != schedule.ticks.text:
        return OVERDUE, (
            f"is not dispatched as {schedule.ticks.text}: the last worker or reaper to start has "
            f"{record.definition}."
        )
    if record.error:
        return FAILING, f"cannot enqueue its message: {record.error}"
    due = schedule.ticks.after(record.position)
    if due is None or now - due <= min(max_age_ms, RESTART_MS):
        return None
    return OVERDUE, _overdue_text(now - due)


def lag_problems(lag: Lag | None) -> Iterator[str]:
    """Yield the problem of a sequence that is behind the ids."""
    if lag is not None:
        yield f"New messages get ids that are too low: {lag}."


def wal_problems(size: int | None) -> Iterator[str]:
    """Yield the problem of a write-ahead log that is too large."""
    if size is not None and size > LARGE_WAL:
        yield f"The write-ahead log is {size:,} bytes long."


def transaction_problems(age: int | None) -> Iterator[str]:
    """Yield the problem of a transaction that has been open for too long."""
    if age is not None and age > LONG_TRANSACTION:
        yield (
            f"A transaction has been open for {format_duration(age * 1000)}: vacuum cannot remove "
            "messages that were deleted since."
        )
