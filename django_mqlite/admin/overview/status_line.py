"""The status line of the overview: what is wrong, the worst first."""

from collections import Counter
from collections.abc import Iterator, Sequence

from django.template.defaultfilters import filesizeformat
from django.utils.translation import gettext, ngettext

from ...formatting import format_duration
from ...verbs.health import (
    FAILING,
    LARGE_WAL,
    LATE,
    LONG_TRANSACTION,
    OVERDUE,
    STUCK,
    UNSERVED,
    Health,
)
from ...verbs.inspection.find import RETRYING
from ..charts import grouped
from .situation import ALARM, PLAIN, WARNING, Situation, StatusItem, Urls

PROBLEMS = "?problems=1"
"""The overview of the queues with problems."""


def status_line(
    situation: Situation, urls: Urls, of_tasks: Sequence[StatusItem]
) -> list[StatusItem]:
    """Return what is wrong, the worst first; if nothing is, a fact that says so."""
    facts = [*_alarms(situation.health, urls), *of_tasks, *_warnings(situation, urls)]
    return facts or [StatusItem(gettext("Nothing is wrong: no due message waits for long."), PLAIN)]


def _alarms(health: Health, urls: Urls) -> Iterator[StatusItem]:
    if health.is_disk_low:
        size = filesizeformat(health.disk_free or 0)
        yield StatusItem(gettext("the disk has only %(size)s left") % {"size": size}, ALARM)
    yield from _queue_alarms(health)
    yield from _schedule_alarms(health, urls)
    if (wal_bytes := health.wal_bytes or 0) > LARGE_WAL:
        size = filesizeformat(wal_bytes)
        yield StatusItem(gettext("the write-ahead log has %(size)s") % {"size": size}, ALARM)
    if (seconds := health.oldest_transaction_age or 0) > LONG_TRANSACTION:
        time = format_duration(seconds * 1000)
        yield StatusItem(
            gettext("a transaction has been open for %(time)s") % {"time": time}, ALARM
        )
    if count := health.recent_dead_letters:
        text = ngettext(
            "%(count)s dead letter in the last hour",
            "%(count)s dead letters in the last hour",
            count,
        )
        yield _counted(text, count, ALARM, urls.of_recent_dead_letters())


def _queue_alarms(health: Health) -> Iterator[StatusItem]:
    problems = {(problem.code, problem.queue) for problem in health.queue_problems}
    queues = Counter(code for code, _queue in problems)
    if count := queues[UNSERVED]:
        text = ngettext(
            "%(count)s queue is due and nobody serves it",
            "%(count)s queues are due and nobody serves them",
            count,
        )
        yield _counted(text, count, ALARM, PROBLEMS)
    if count := queues[LATE]:
        text = ngettext("%(count)s queue is late", "%(count)s queues are late", count)
        yield _counted(text, count, ALARM, PROBLEMS)
    if count := queues[STUCK]:
        text = ngettext(
            "%(count)s queue is stuck behind a message",
            "%(count)s queues are stuck behind a message",
            count,
        )
        yield _counted(text, count, ALARM, PROBLEMS)


def _schedule_alarms(health: Health, urls: Urls) -> Iterator[StatusItem]:
    schedules: Counter[str] = Counter()
    for problem in health.schedule_problems:
        schedules[problem.code] += problem.count
    if count := schedules[OVERDUE]:
        text = ngettext("%(count)s schedule is overdue", "%(count)s schedules are overdue", count)
        yield _counted(text, count, ALARM, urls.schedules)
    if count := schedules[FAILING]:
        text = ngettext(
            "%(count)s schedule cannot enqueue its message",
            "%(count)s schedules cannot enqueue their messages",
            count,
        )
        yield _counted(text, count, ALARM, urls.schedules)


def _warnings(situation: Situation, urls: Urls) -> Iterator[StatusItem]:
    health = situation.health
    if count := len(health.lost_workers):
        text = ngettext("%(count)s worker is gone", "%(count)s workers are gone", count)
        yield _counted(text, count, WARNING, "#mqlite-workers")
    if count := health.retrying:
        text = ngettext("%(count)s message is retrying", "%(count)s messages are retrying", count)
        yield _counted(text, count, WARNING, urls.of_messages(state=RETRYING))
    if count := len(health.busy_queues):
        text = ngettext(
            "%(count)s queue waits for a free slot", "%(count)s queues wait for a free slot", count
        )
        yield _counted(text, count, WARNING, PROBLEMS)
    if count := len(health.silent_subscriptions):
        text = ngettext(
            "%(count)s subscription seems to receive nothing",
            "%(count)s subscriptions seem to receive nothing",
            count,
        )
        yield _counted(text, count, WARNING, PROBLEMS)
    if count := sum(overview.stats.paused for overview in situation.overviews):
        text = ngettext("%(count)s queue is paused", "%(count)s queues are paused", count)
        yield _counted(text, count, WARNING, PROBLEMS)
    if count := len(health.paused_schedules):
        text = ngettext("%(count)s schedule is paused", "%(count)s schedules are paused", count)
        yield _counted(text, count, WARNING, urls.schedules)


def _counted(text: str, count: int, level: str, url: str) -> StatusItem:
    return StatusItem(text % {"count": grouped(count)}, level, url)
