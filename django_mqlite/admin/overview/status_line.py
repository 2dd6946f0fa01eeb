"""The status line of the overview: what is wrong, the worst first."""

from collections.abc import Iterator, Sequence

from django.utils.translation import gettext, ngettext

from ...monitoring.health.rules import Finding
from ...monitoring.inspection.find import RETRYING
from ..charts import grouped
from ..formatting import printable
from .situation import ALARM, PLAIN, WARNING, Situation, StatusItem, Urls

PROBLEMS = "?problems=1"
"""The overview of the queues with problems."""

MAX_NAMED = 5


def status_line(
    situation: Situation, urls: Urls, of_tasks: Sequence[StatusItem]
) -> list[StatusItem]:
    """Return what is wrong, the worst first; if nothing is, a fact that says so."""
    facts = [*_alarms(situation, urls), *of_tasks, *_warnings(situation, urls)]
    return facts or [StatusItem(gettext("Nothing is wrong: no due message waits for long."), PLAIN)]


def problem_details(situation: Situation, urls: Urls) -> list[StatusItem]:
    """Return the cause and the next step of the first findings, each with its message's page."""
    return [
        StatusItem(
            printable(str(problem)),
            ALARM if is_problem else WARNING,
            f"{urls.messages}{problem.message}/change/" if problem.message else "",
        )
        for _rule, problem, is_problem in situation.findings[:MAX_NAMED]
    ]


def _alarms(situation: Situation, urls: Urls) -> Iterator[StatusItem]:
    titles = list(dict.fromkeys(_title(f, urls) for f in situation.findings if f.is_problem))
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


def _title(finding: Finding, urls: Urls) -> StatusItem:
    rule, problem, is_problem = finding
    text = str(rule.title) % {"queue": problem.queue, "schedule": problem.schedule}
    url = urls.schedules if problem.schedule else problem.queue and PROBLEMS
    return StatusItem(printable(text), ALARM if is_problem else WARNING, url)


def _warnings(situation: Situation, urls: Urls) -> Iterator[StatusItem]:
    health = situation.health
    yield from [_title(f, urls) for f in situation.findings if not f.is_problem][:MAX_NAMED]
    if count := len(health.lost_workers):
        text = ngettext("%(count)s worker is gone", "%(count)s workers are gone", count)
        yield _counted(text, count, WARNING, "#mqlite-workers")
    if count := health.retrying:
        text = ngettext("%(count)s message is retrying", "%(count)s messages are retrying", count)
        yield _counted(text, count, WARNING, urls.of_messages(state=RETRYING))
    if busy := [queue for queue in health.busy_queues if not situation.has_finding(queue)]:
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
