"""The data of the overview: the queues that a user may view, their health and their workers."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from django.utils.http import urlencode

from ... import timing
from ...models import Queue
from ...monitoring.health import Health, health_of
from ...monitoring.health.rules import HINT, Finding, Problem
from ...monitoring.health.survey import Survey
from ...monitoring.inspection.plain_states import PlainCounts, plain_counts
from ...monitoring.statistics.deaths import dead_workers
from ...monitoring.statistics.queues import bounded_stats, overviews_of
from ...queue.workers import split_by_life
from ...types import QueueOverview, State, WorkerRecord


class Urls(NamedTuple):
    """The pages that the figures lead to; "" for those that the user may not view."""

    messages: str
    dead_letters: str
    schedules: str
    of_subscription: Callable[[str], str]
    of_queue: Callable[[str], str]

    def of_messages(self, **filters: str) -> str:
        """Return the list of messages with these filters, or ""."""
        return f"{self.messages}?{urlencode(filters)}" if self.messages else ""

    def of_message(self, id: int) -> str:
        return self.messages and f"{self.messages}{id}/change/"

    def of_dead_letters(self, queue: str) -> str:
        url = self.dead_letters and f"{self.dead_letters}?{urlencode({'queue': queue})}"
        return url or self.of_messages(queue=queue, state=State.DEAD_LETTERED)


@dataclass(frozen=True, slots=True, kw_only=True)
class Situation:
    """The queues that a user may view, with their health and their workers."""

    overviews: Sequence[QueueOverview]
    counts: Mapping[str, PlainCounts]
    health: Health
    workers: Sequence[WorkerRecord]
    """The registered workers, of which some may be gone."""
    dead: Sequence[WorkerRecord]
    """The workers that died in the last hour."""
    now: int

    @classmethod
    def read(cls, names: Collection[str], *, restricted: bool) -> Situation:
        """Return the situation of these queues.

        `restricted`: show nothing of other queues, and only the workers that serve one of these.
        """
        using = Queue.objects.database
        survey = Survey(using)
        workers, live = survey.workers, survey.live
        dead = dead_workers(using, workers)
        counted = bounded_stats(using, min(names) if len(names) == 1 else None)
        overviews = overviews_of(using, [row for row in counted if row.queue in names], live)
        if restricted:
            workers, dead = _within(workers, names), _within(dead, names)
        health = health_of(survey, overviews, [*split_by_life(workers)[1], *dead])
        if restricted:
            findings = tuple(f for f in health.findings if _concerns(f.details, names))
            health = replace(health, findings=findings, paused_schedules=())
        return cls(
            overviews=overviews,
            counts=plain_counts(using, [row.stats for row in overviews]),
            health=health,
            workers=workers,
            dead=dead,
            now=timing.now_ms(),
        )

    @property
    def findings(self) -> list[Finding]:
        """The findings, without the warnings about calls, which not every user may see."""
        return [finding for finding in self.health.findings if finding.rule.kind != HINT]

    @property
    def has_live_worker(self) -> bool:
        return any(worker.worker not in self.health.lost_workers for worker in self.workers)

    def count(self, queue: str, state: State) -> int:
        return sum(row.stats.counts[state] for row in self.overviews if row.stats.queue == queue)

    def has_finding(self, queue: str) -> bool:
        return any(finding.details.queue == queue for finding in self.findings)

    def problems_of(self, queue: str) -> set[str]:
        """Return the codes of the queue's problems."""
        return {problem.code for problem in self.health.found if problem.queue == queue}


def _concerns(problem: Problem, names: Collection[str]) -> bool:
    """Return whether the problem is about one of these queues, or about the database."""
    if problem.schedule or problem.code in ("broken_code", "no_dispatcher"):
        return False
    return problem.queue in ("", *names)


def _within(workers: Iterable[WorkerRecord], names: Collection[str]) -> list[WorkerRecord]:
    """Return the workers that serve one of these queues, without their other queues."""
    return [
        replace(worker, queues=queues)
        for worker in workers
        if (queues := tuple(queue for queue in worker.queues if queue in names))
    ]
