"""The health of the queues: the findings of the rules, and figures for a monitoring system."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from ... import timing
from ...queue.support.base import get_model
from ...queue.upkeep.storage import disk_free, oldest_transaction, wal_bytes
from ...timing import epoch_ms
from ...topics.match_counts import match_counts
from ...types import QueueOverview, TaskWarning, WorkerRecord
from ..statistics.queues import bounded_stats, overviews_of
from .rules import ALARMS, DEPLOYMENT, NOTICE, RULES, SETUP, Finding, Problem, examine
from .survey import Survey

SILENT_AFTER_MS = 3_600_000
"""The age from which a subscription without messages is reported."""


def find_problems(using: str, *, max_age_ms: int | None = None) -> list[Problem]:
    """Return the problems; `max_age_ms` replaces HEALTH_MAX_AGE. Changes nothing."""
    return [f.details for f in examine(Survey(using, max_age_ms=max_age_ms)) if f.is_problem]


def lasting_problems(using: str, *, loaded_at: int, ignored: Sequence[str] = ()) -> list[Problem]:
    """Return the problems for a process that has run since `loaded_at`, without `ignored` codes.

    During a deployment, its schedules may differ from those of the workers, so `not_loaded` has a
    grace period. Without a live worker, a new process does not restart that period; otherwise,
    short-lived web processes would never report the problem.
    """
    survey = Survey(using)
    starts = [worker.started_at for worker in survey.live]
    if not survey.is_old(max(loaded_at, *starts) if starts else min(loaded_at, survey.last_stop)):
        ignored = [*ignored, "not_loaded"]
    rules = (rule for rule in ALARMS if rule.code not in ignored and rule.kind != NOTICE)
    findings = examine(survey, rules)
    return [finding.details for finding in findings if finding.is_problem]


@dataclass(frozen=True, slots=True, kw_only=True)
class Health:
    """The findings, and the figures that `mqlite health --help` defines. Ages are in seconds.

    Of the figures, paused queues count only for `retrying` and `recent_dead_letters`.
    """

    findings: tuple[Finding, ...]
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
    task_warnings: tuple[TaskWarning, ...]

    @property
    def found(self) -> tuple[Problem, ...]:
        return tuple(finding.details for finding in self.findings if finding.is_problem)

    @property
    def problems(self) -> tuple[str, ...]:
        """The texts of the problems that were found."""
        return tuple(problem.text for problem in self.found)


def health(using: str, *, max_age_ms: int | None = None) -> Health:
    """Return the findings and the figures of all queues. Changes nothing."""
    survey = Survey(using, max_age_ms=max_age_ms)
    overviews = overviews_of(using, bounded_stats(using), survey.live)
    result = health_of(survey, overviews, survey.gone)
    warnings = examine(survey, (rule for rule in RULES if rule.kind == DEPLOYMENT))
    return replace(result, findings=(*result.findings, *warnings))


def health_of(
    survey: Survey, overviews: Sequence[QueueOverview], lost: Iterable[WorkerRecord]
) -> Health:
    """Return all findings, and the figures of these queues, `lost` workers and their database."""
    using, now, queues = survey.using, timing.now_ms(), {row.stats.queue for row in overviews}
    active = [overview for overview in overviews if not overview.stats.paused]
    due_since = [at for overview in active if (at := overview.stats.due_since_ms) is not None]
    polls = [now - worker.seen_at for worker in survey.live if worker.queues]
    counts = [overview.stats.counts for overview in overviews]
    survey.may_have_waiting = any(count["scheduled"] or count["deferred"] for count in counts)
    rules = (rule for rule in RULES if rule.kind not in (SETUP, DEPLOYMENT))
    return Health(
        findings=tuple(examine(survey, rules)),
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
        paused_schedules=survey.schedules.paused,
        lost_workers=tuple(worker.worker for worker in lost),
        silent_subscriptions=tuple(_silent_subscriptions(overviews, using=using, now=now)),
        task_warnings=tuple(w for w in survey.task_warnings if w.queue in queues),
    )


def _silent_subscriptions(
    overviews: Sequence[QueueOverview], *, using: str, now: int
) -> Iterator[str]:
    has_messages = {
        overview.stats.queue: any(overview.stats.counts.values())
        or any(period.completed or period.failed for period in overview.half_hours)
        for overview in overviews
    }
    stored = get_model("Subscription").objects.using(using).order_by("topic", "subscription")
    rows = [row for row in stored.only("topic", "created_at", "filter") if row.pk in has_messages]
    used_topics = {row.topic for row in rows if has_messages[row.pk]}
    counts = match_counts(using, {row.pk: row.filter for row in rows})
    for row in rows:
        is_old = now - (epoch_ms(row.created_at) if row.created_at else 0) >= SILENT_AFTER_MS
        is_left_out = is_old and row.topic in used_topics and not has_messages[row.pk]
        if is_left_out or (row.pk in counts and counts[row.pk].matches_nothing):
            yield row.pk
