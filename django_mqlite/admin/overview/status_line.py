"""The status line of the overview: what is wrong, the worst first."""

from collections.abc import Iterator, Sequence

from django.utils.translation import gettext, gettext_lazy, ngettext

from ...monitoring.health import problems
from ...monitoring.health.problems import Problem
from ...monitoring.inspection.find import RETRYING
from ..charts import grouped
from ..formatting import printable
from .situation import ALARM, PLAIN, WARNING, Situation, StatusItem, Urls

PROBLEMS = "?problems=1"
"""The overview of the queues with problems."""

MAX_NAMED = 5

TITLES = {
    problems.UNSERVED: gettext_lazy("no worker serves queue %(queue)s"),
    problems.LATE: gettext_lazy("queue %(queue)s is late"),
    problems.STUCK: gettext_lazy("queue %(queue)s is stuck behind a message"),
    problems.HUNG: gettext_lazy("a call hangs in queue %(queue)s"),
    problems.TASK_FAILS: gettext_lazy("work keeps failing in queue %(queue)s"),
    problems.CRASHING: gettext_lazy("a message kills the workers of queue %(queue)s"),
    problems.UNKNOWN: gettext_lazy("workers lack a task of queue %(queue)s"),
    problems.IN_DOUBT: gettext_lazy("a run is in doubt in queue %(queue)s"),
    problems.OVERDUE: gettext_lazy("schedule %(schedule)s is overdue"),
    problems.NOT_LOADED: gettext_lazy("workers lack schedule %(schedule)s"),
    problems.FAILING: gettext_lazy("schedule %(schedule)s cannot enqueue its message"),
    problems.SKIPPING: gettext_lazy("schedule %(schedule)s drops its ticks"),
    problems.BROKEN_CODE: gettext_lazy("tasks or schedules cannot be loaded"),
    problems.COPY: gettext_lazy("workers refuse the database as a copy"),
    problems.SEQUENCE_BEHIND: gettext_lazy("new messages get ids that are too low"),
    problems.LOW_DISK_SPACE: gettext_lazy("the disk is nearly full"),
    problems.WAL_TOO_LARGE: gettext_lazy("the write-ahead log is too large"),
    problems.OLD_TRANSACTION: gettext_lazy("a transaction has been open for too long"),
}
"""A title names no task or message, which a user may lack the permission to see."""


def status_line(
    situation: Situation, urls: Urls, of_tasks: Sequence[StatusItem]
) -> list[StatusItem]:
    """Return what is wrong, the worst first; if nothing is, a fact that says so."""
    facts = [*_alarms(situation, urls), *of_tasks, *_warnings(situation, urls)]
    return facts or [StatusItem(gettext("Nothing is wrong: no due message waits for long."), PLAIN)]


def problem_details(situation: Situation, urls: Urls) -> list[StatusItem]:
    """Return the cause and the next step of the first problems, each with its message's page."""
    return [
        StatusItem(
            printable(str(problem)),
            ALARM,
            f"{urls.messages}{problem.message}/change/" if problem.message else "",
        )
        for problem in situation.health.found[:MAX_NAMED]
    ]


def _alarms(situation: Situation, urls: Urls) -> Iterator[StatusItem]:
    titles = list(dict.fromkeys(_title(problem, urls) for problem in situation.health.found))
    yield from titles[:MAX_NAMED]
    if count := len(titles[MAX_NAMED:]):
        text = ngettext("%(count)s more problem", "%(count)s more problems", count)
        yield _counted(text, count, ALARM, PROBLEMS)
    if count := situation.health.recent_dead_letters:
        text = ngettext(
            "%(count)s dead letter in the last hour",
            "%(count)s dead letters in the last hour",
            count,
        )
        yield _counted(text, count, ALARM, urls.of_recent_dead_letters())


def _title(problem: Problem, urls: Urls) -> StatusItem:
    text = str(TITLES[problem.code]) % {"queue": problem.queue, "schedule": problem.schedule}
    url = urls.schedules if problem.schedule else problem.queue and PROBLEMS
    return StatusItem(printable(text), ALARM, url)


def _warnings(situation: Situation, urls: Urls) -> Iterator[StatusItem]:
    health = situation.health
    if count := len(health.lost_workers):
        text = ngettext("%(count)s worker is gone", "%(count)s workers are gone", count)
        yield _counted(text, count, WARNING, "#mqlite-workers")
    if count := health.retrying:
        text = ngettext("%(count)s message is retrying", "%(count)s messages are retrying", count)
        yield _counted(text, count, WARNING, urls.of_messages(state=RETRYING))
    if busy := [queue for queue in health.busy_queues if not situation.problems_of(queue)]:
        text = ngettext(
            "queue %(names)s waits for a free slot",
            "queues %(names)s wait for a free slot",
            len(busy),
        )
        yield _named(text, busy)
    if silent := health.silent_subscriptions:
        text = ngettext(
            "subscription %(names)s seems to receive nothing",
            "subscriptions %(names)s seem to receive nothing",
            len(silent),
        )
        yield _named(text, silent)
    if paused := health.paused_queues:
        text = ngettext("queue %(names)s is paused", "queues %(names)s are paused", len(paused))
        yield _named(text, paused)
    if count := len(health.paused_schedules):
        text = ngettext("%(count)s schedule is paused", "%(count)s schedules are paused", count)
        yield _counted(text, count, WARNING, urls.schedules)


def _named(text: str, queues: Sequence[str]) -> StatusItem:
    names = ", ".join(queues[:MAX_NAMED]) + ", …" * (len(queues) > MAX_NAMED)
    return StatusItem(text % {"names": names}, WARNING, PROBLEMS)


def _counted(text: str, count: int, level: str, url: str) -> StatusItem:
    return StatusItem(text % {"count": grouped(count)}, level, url)
