"""The rows at the top of the overview: what is wrong, where, and what to open or do."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby
from typing import Any, NamedTuple

from django.http import HttpRequest
from django.utils.html import escape
from django.utils.text import capfirst
from django.utils.translation import gettext, ngettext
from django.utils.translation import gettext_lazy as _

from ...models import DeadLetter
from ...monitoring.health import Health
from ...monitoring.health.rules import TASK, Finding
from ...monitoring.inspection.delays import by_cause
from ...monitoring.inspection.explain.context import commands_for
from ...monitoring.inspection.privacy import masks_any
from ...types import State
from ...utils.formatting import first_names
from ..formatting import displayable, grouped, joined, with_code
from ..marks import ALARM, FINE, WARNING, mark
from ..messages.page import MessagePage
from ..words import TITLES, ngettext_lazy
from .situation import Situation, Urls

MAX_NAMED = 5
"""The most queues that a row names, and the most calls that get a row."""

MAX_ROWS = 10

NOTE = "quiet"
LEVELS = {ALARM: _("Problem"), WARNING: _("Warning"), NOTE: _("Note"), FINE: _("OK")}
HEALTH = with_code("`manage.py mqlite health`")
OPEN = _("Details")
CAUSES = {"task_fails": _("Traceback"), "hung": _("Stack"), "long_running": _("Stack")}
"""The links that replace the advice, because the page of the call shows the cause."""


class Notice(NamedTuple):
    """A row. Each link is a label and a URL, which is "" if the user may not open it."""

    title: str
    details: Sequence[str] = ()
    links: Sequence[tuple[object, str]] = ()
    level: str = WARNING
    advice: str = ""

    @property
    def mark(self) -> str:
        return mark(self.level, LEVELS[self.level])

    @property
    def text(self) -> str:
        return joined(*self.details)


def notices(
    request: HttpRequest, messages: Any, situation: Situation, urls: Urls, jumps: Sequence[Notice]
) -> list[Notice]:
    """Return the rows, the worst first. `messages` is the site's admin of messages, if any."""
    may_view = isinstance(messages, MessagePage) and messages.has_view_permission(request)
    shows_causes = may_view and not messages.hides_rows(request)  # they may name any task
    rows: list[Notice] = []
    for code, findings in groupby(situation.findings, lambda finding: finding.rule.code):
        if code in ("unserved", "no_worker"):
            reports = {f.details.queue: str(f.details) * shows_causes for f in findings}
            rows += _unserved(reports, ALARM if code == "unserved" else WARNING)
        elif code in ("not_loaded", "overdue") and not situation.has_live_worker:
            notice = _undispatched(list(findings), urls, shows_causes=shows_causes)
            rows.append(notice._replace(advice="") if advises_a_worker(rows) else notice)
        elif shows_causes and (code != "failing" or _sees_all_arguments(request, messages)):
            rows += [_with_cause(finding, situation, urls) for finding in findings]
        else:
            rows = list(dict.fromkeys([*rows, *(_titled(finding, urls) for finding in findings)]))
    rows += _of_calls(request, messages, situation) if may_view else _counted_calls(situation)
    rows += [*jumps, *_others(situation, urls)]
    if more := rows[MAX_ROWS:]:
        title = gettext("%(count)s more") % {"count": grouped(len(more))}
        rows[MAX_ROWS:] = [Notice(title, [HEALTH], level=more[0].level)]
    return rows or [_without_problems(situation.health, urls)]


def _sees_all_arguments(request: HttpRequest, messages: MessagePage) -> bool:
    """The error of a schedule can quote its arguments."""
    return messages.has_view_body_permission(request) and not masks_any(DeadLetter.objects.database)


def _without_problems(health: Health, urls: Urls) -> Notice:
    """Return "Nothing is wrong", unless that would deny recent failures or a lack of workers."""
    if not (failed := health.recent_dead_letters):
        # Due work without a finding has a consumer, which need not be a worker.
        if health.live_workers or health.oldest_due_age is not None:
            return Notice(gettext("Nothing is wrong"), level=FINE)
        title = capfirst(gettext("no worker is running"))
        return Notice(title, [gettext("No work is due.")], level=NOTE)
    text = ngettext_lazy(
        "%(count)d %(noun)s failed in the last hour", "%(count)d %(noun)s failed in the last hour"
    )
    return Notice(text % {"count": failed}, links=[(TITLES[DeadLetter], urls.dead_letters)])


def _unserved(reports: Mapping[str, str], level: str) -> Iterator[Notice]:
    for queues, advice in by_cause(reports):
        text = ngettext(
            "no worker serves queue %(names)s", "no worker serves queues %(names)s", len(queues)
        )
        yield _named(text, queues)._replace(level=level, advice=with_code(advice))


def advises_a_worker(rows: Sequence[Notice]) -> bool:
    """Return whether a row already has the command that starts a worker."""
    return any(escape(commands_for("")["command"]) in row.advice for row in rows)


def _undispatched(findings: Sequence[Finding], urls: Urls, *, shows_causes: bool) -> Notice:
    """Return one row for the schedules that have stopped because no worker is running."""
    last = findings[-1].details  # its text counts the schedules that have no finding
    details = [with_code(last.text, [last.schedule])] * shows_causes
    notice = _titled(findings[0], urls)._replace(details=details, advice=with_code(last.advice))
    if len(findings) == 1:
        return notice
    names = ", ".join(displayable(finding.details.schedule) for finding in findings)
    title = capfirst(gettext("no worker runs the schedules %(names)s")) % {"names": names}
    return notice._replace(title=title)


def _titled(finding: Finding, urls: Urls) -> Notice:
    rule, problem, is_problem = finding
    title = capfirst(str(rule.title)) % {"queue": problem.queue, "schedule": problem.schedule}
    links = ((OPEN, urls.schedules),) if problem.schedule else ()
    return Notice(displayable(title), links=links, level=ALARM if is_problem else WARNING)


def _with_cause(finding: Finding, situation: Situation, urls: Urls) -> Notice:
    rule, problem, _is_problem = finding
    error = problem.text.partition(": ")[2] if rule.code == "failing" else ""
    names = problem.task, problem.schedule, error
    notice = _titled(finding, urls)._replace(details=[with_code(problem.text, names)])
    links = list(notice.links)
    if problem.message:
        links = [(CAUSES.get(rule.code, OPEN), urls.of_message(problem.message))]
    if rule.scope == TASK:
        title, _colon, cause = problem.text.removesuffix(".").partition(": ")
        details = [_queue(problem.queue), with_code(cause, names)]
        notice = notice._replace(title=displayable(title), details=details)
        if situation.count(problem.queue, State.DEAD_LETTERED):
            links.append((TITLES[DeadLetter], urls.of_dead_letters(problem.queue)))
    advice = "" if problem.message and rule.code in CAUSES else with_code(problem.advice, names)
    return notice._replace(links=links, advice=advice)


def _queue(name: str) -> str:
    return gettext("Queue %(name)s") % {"name": name}


def _of_calls(request: HttpRequest, admin: MessagePage, situation: Situation) -> Iterator[Notice]:
    """Yield the warnings about calls that the user may view, unless a problem names the call."""
    sees_all = not admin.hides_rows(request)
    named = {finding.details.message for finding in situation.findings if sees_all}
    warnings = [warning for warning in situation.health.task_warnings if warning.id not in named]
    rows = admin.get_queryset(request).filter(pk__in=[w.id for w in warnings[:MAX_NAMED]])
    visible = set(admin.viewable(request, rows).values_list("pk", flat=True))
    for warning in (warning for warning in warnings if warning.id in visible):
        more = gettext("%(count)s more") % {"count": grouped(warning.calls - 1)}
        name = warning.task.rpartition(".")[2] or f"#{warning.id}"
        yield Notice(
            with_code(f"{name} {warning.text}", [name]),
            [_queue(warning.queue), f"#{warning.id}", more * (sees_all and warning.calls > 1)],
            [(CAUSES.get(warning.code, OPEN), admin.url("change", warning.id))],
        )
    yield from _counted_calls(situation) if sees_all and warnings[MAX_NAMED:] else ()


def _counted_calls(situation: Situation) -> Iterator[Notice]:
    if count := sum(warning.calls for warning in situation.health.task_warnings):
        text = ngettext("%(count)s call may be stuck", "%(count)s calls may be stuck", count)
        yield Notice(text % {"count": grouped(count)}, [HEALTH])


def _others(situation: Situation, urls: Urls) -> Iterator[Notice]:
    health = situation.health
    if count := len(health.lost_workers):
        text = ngettext("%(count)s worker is gone", "%(count)s workers are gone", count)
        yield Notice(text % {"count": grouped(count)}, links=[(OPEN, "#mqlite-workers")])
    if silent := health.silent_subscriptions:
        text = ngettext(
            "subscription %(names)s seems to receive nothing",
            "subscriptions %(names)s seem to receive nothing",
            len(silent),
        )
        yield _named(text, silent)
    reported = {f.details.queue for f in situation.findings if f.rule.code == "paused"}
    if paused := [name for name in health.paused_queues if name not in reported]:
        text = ngettext("queue %(names)s is paused", "queues %(names)s are paused", len(paused))
        yield _named(text, paused)
    if count := len(health.paused_schedules):
        text = ngettext("%(count)s schedule is paused", "%(count)s schedules are paused", count)
        yield Notice(text % {"count": grouped(count)}, links=[(OPEN, urls.schedules)])


def _named(text: str, items: Sequence[str]) -> Notice:
    names = first_names(items, MAX_NAMED)
    return Notice(capfirst(text) % {"names": names})
