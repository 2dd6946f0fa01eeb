"""The health of the queues: what an operator has to act on, and what to keep an eye on.

find_problems() is the one definition of a problem, for the commands, the overview, the metrics, the
alerts and the view for uptime monitors.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

from django.db import connections
from django.utils.translation import gettext as _

from ... import timing
from ...queue.support.base import get_model
from ...queue.upkeep.copies import refusal
from ...queue.upkeep.storage import disk_free, oldest_transaction, wal_bytes
from ...queue.workers import registered_workers, split_by_life
from ...timing import epoch_ms
from ...topics.match_counts import match_counts
from ...transactions import ids
from ...types import QueueOverview, TaskWarning, WorkerRecord
from ..inspection.task_warnings import longest_running, task_warnings
from ..statistics.deaths import dead_workers
from ..statistics.task_stats import TaskStats, task_stats
from .failures import failure_problems
from .problems import COPY, NOT_LOADED, SEQUENCE_BEHIND, Problem
from .queues import queue_problems
from .schedules import ScheduleSurvey
from .storage import storage_problems
from .survey import Survey

SILENT_AFTER_MS = 3_600_000
"""How old a subscription without messages must be."""


def find_problems(using: str, *, max_age_ms: int | None = None) -> list[Problem]:
    """Return the work that should have happened for longer than `max_age_ms`. Reads only.

    The default age is MQLITE['HEALTH_MAX_AGE']. Paused queues and schedules are ignored.
    """
    survey = Survey(using, max_age_ms=max_age_ms)
    return [*refusal_problems(using), *_problems(survey, ScheduleSurvey(survey))]


def lasting_problems(using: str, *, loaded_at: int) -> list[Problem]:
    """Return the problems for a process that has run since `loaded_at`, without the refusals.

    During a deployment, its schedules may differ from those of the workers, so `not_loaded` has a
    grace period. Without a live worker, a new process does not restart that period; otherwise,
    short-lived web processes would never report the problem.
    """
    survey = Survey(using)
    starts = [worker.started_at for worker in survey.live]
    deployed_at = max(loaded_at, *starts) if starts else min(loaded_at, survey.last_stop)
    is_settled = survey.is_old(deployed_at)
    problems = _problems(survey, ScheduleSurvey(survey))
    return [problem for problem in problems if is_settled or problem.code != NOT_LOADED]


def _problems(survey: Survey, schedules: ScheduleSurvey) -> list[Problem]:
    failures = list(failure_problems(survey))
    return [
        *storage_problems(survey.using),
        *queue_problems(survey),
        *failures,
        *schedules.of_failed_ticks(failures),
        *schedules.problems(),
    ]


def refusal_problems(using: str, *, thorough: bool = False) -> list[Problem]:
    """Return the problems that a running worker ends itself: by stopping, or by a repair."""
    problems = []
    if copy := refusal(using):
        advice = _(
            "If processes of one site differ in both SECRET_KEY and the database's address, set "
            "MQLITE['REFUSE_COPIES'] to False."
        )
        problems.append(Problem(code=COPY, text=str(copy), advice=advice))
    if lag := ids.find_lag(connections[using], thorough=thorough):
        text = _("New messages get ids that are too low: %(lag)s.") % {"lag": lag}
        problems.append(Problem(code=SEQUENCE_BEHIND, text=text, advice=ids.ADVICE))
    return problems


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
    day, unlike another subscription of the same topic. Paused queues count only for
    `retrying` and `recent_dead_letters`.

    `jumped_tasks` have become much slower or fail much more often, and `task_warnings` are about
    single calls. Only health() reads these two.
    """

    found: tuple[Problem, ...]
    oldest_due_age: float | None
    last_poll_age: float | None
    live_workers: int
    wal_bytes: int | None
    oldest_transaction_age: int | None
    disk_free: int | None
    retrying: int
    recent_dead_letters: int
    busy_queues: tuple[str, ...]
    paused_queues: tuple[str, ...]
    paused_schedules: tuple[str, ...]
    lost_workers: tuple[str, ...]
    silent_subscriptions: tuple[str, ...]
    jumped_tasks: tuple[TaskStats, ...] = ()
    task_warnings: tuple[TaskWarning, ...] = ()

    @property
    def problems(self) -> tuple[str, ...]:
        """The texts of the problems that were found."""
        return tuple(problem.text for problem in self.found)

    @property
    def healthy(self) -> bool:
        return not self.found


def health(using: str, *, max_age_ms: int | None = None) -> Health:
    """Return the problems of find_problems(), and other facts about the queues. Reads only."""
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
    )


def health_of(
    overviews: Sequence[QueueOverview],
    workers: Iterable[WorkerRecord],
    *,
    using: str,
    max_age_ms: int | None = None,
    dead: Iterable[WorkerRecord] = (),
) -> Health:
    """Return all problems, and the facts of health() about these queues and their database.

    `workers` are the registered workers, live or not. `dead` are those that died in the last hour.
    """
    survey = Survey(using, max_age_ms=max_age_ms)
    schedules, now = ScheduleSurvey(survey), timing.now_ms()
    live, lost = split_by_life(workers)
    active = [overview for overview in overviews if not overview.stats.paused]
    due_since = [at for overview in active if (at := overview.stats.due_since_ms) is not None]
    polls = [now - worker.seen_at for worker in live if worker.queues]
    return Health(
        found=(*refusal_problems(using), *_problems(survey, schedules)),
        oldest_due_age=(now - min(due_since)) / 1000 if due_since else None,
        last_poll_age=min(polls) / 1000 if polls else None,
        live_workers=len(polls),
        wal_bytes=wal_bytes(using),
        oldest_transaction_age=oldest_transaction(using),
        disk_free=disk_free(using),
        retrying=sum(overview.stats.retrying for overview in overviews),
        recent_dead_letters=sum(overview.stats.recent_dead_letters for overview in overviews),
        busy_queues=tuple(overview.stats.queue for overview in active if overview.is_busy),
        paused_queues=tuple(row.stats.queue for row in overviews if row.stats.paused),
        paused_schedules=tuple(schedules.paused),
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
