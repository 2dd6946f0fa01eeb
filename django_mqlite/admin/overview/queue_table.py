"""The table of queues: the status and the figures of each queue."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from django.utils.html import format_html, format_html_join
from django.utils.translation import gettext

from ...limits import KeyLimits
from ...monitoring.health.rules import SCOPES, TASK
from ...monitoring.inspection.find import BLOCKED, RETRYING
from ...monitoring.inspection.plain_states import NOT_DUE, WAITING
from ...monitoring.statistics.backlog import Trend
from ...types import KeyStats, QueueOverview, State
from ...utils.formatting import (
    format_duration,
    format_key_limits,
    format_precise_duration,
    printable,
    state_label,
)
from ..charts import grouped, sparkline, totals
from .backlog import rates_text
from .situation import ALARM, PLAIN, QUIET, WARNING, Situation, StatusItem, Urls

UNITS = (86_400_000, 3_600_000, 60_000, 1_000)


class Figure(NamedTuple):
    """A cell: a value, where it leads to, a second line, and the CSS classes of both."""

    value: str
    note: str = ""
    level: str = PLAIN
    note_level: str = QUIET
    url: str = ""
    note_url: str = ""
    column: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueRow:
    """A queue in the table."""

    name: str
    paused: bool
    url: str
    status: StatusItem
    figures: Sequence[Figure]
    chart: str
    deliveries: str
    forecast: StatusItem
    rates: str

    @property
    def listed_figures(self) -> list[Figure]:
        """The figures of the overview, where the retained messages would look like throughput."""
        *counts, _completed, times = self.figures
        return [*counts, times]

    @property
    def has_problem(self) -> bool:
        """True if something in the row is colored."""
        levels = {self.status.level, self.forecast.level}
        levels.update(*((figure.level, figure.note_level) for figure in self.figures))
        return bool(levels & {ALARM, WARNING})


def queue_row(
    overview: QueueOverview, situation: Situation, urls: Urls, trend: Trend | None = None
) -> QueueRow:
    """Return the row of a queue."""
    name = overview.stats.queue
    has_deliveries = overview.completed or overview.failed
    return QueueRow(
        name=name,
        paused=overview.stats.paused,
        url=urls.queue.replace("QUEUE", name),
        status=status_of(overview, situation, urls),
        figures=figures_of(overview, situation, urls),
        chart=sparkline(overview.minutes) if has_deliveries else "",
        deliveries=totals(overview.minutes) if has_deliveries else "",
        forecast=StatusItem(
            trend.forecast if trend else "", WARNING if trend and trend.growth else PLAIN
        ),
        rates=rates_text(trend),
    )


def status_of(overview: QueueOverview, situation: Situation, urls: Urls) -> StatusItem:
    """Return the condition of a queue, with the reason for it."""
    name = overview.stats.queue
    label, level = _condition(overview, situation.problems_of(name))
    details = [*_behind(overview, situation.now, urls), *limits_of(overview)]
    if level != ALARM and situation.has_finding(name):
        level = WARNING
    if name in situation.health.silent_subscriptions:
        level = level if level == ALARM else WARNING
        details.append(
            _linked(
                gettext("receives nothing: check its filter"),
                urls.subscription and urls.subscription.replace("QUEUE", name),
            )
        )
    texts = format_html_join(" · ", "{}", [(text,) for text in (label, *details)])
    return StatusItem(texts, level)


def _linked(text: str, url: str) -> str:
    return format_html('<a href="{}">{}</a>', url, text) if url else text


def _condition(overview: QueueOverview, problems: set[str]) -> tuple[str, str]:
    is_due = overview.stats.due_since_ms is not None
    is_working = is_due or overview.stats.counts[State.LOCKED] > 0
    conditions = [
        (overview.stats.paused, gettext("paused"), WARNING),
        ("unserved" in problems, gettext("no worker"), ALARM),
        (any(SCOPES[code] == TASK for code in problems), gettext("failing"), ALARM),
        (bool(problems - {"late"}), gettext("stuck"), ALARM),
        (overview.is_busy, gettext("all slots busy"), ALARM if "late" in problems else WARNING),
        (
            is_due and overview.stats.limits.room == 0,
            gettext("at its limit"),
            ALARM if "late" in problems else WARNING,
        ),
        ("late" in problems, gettext("late"), ALARM),
        (overview.workers > 0 and is_working, gettext("working"), PLAIN),
        (overview.workers > 0 and overview.stats.retrying > 0, gettext("retrying"), WARNING),
        (overview.workers > 0, gettext("idle"), PLAIN),
        (is_due, gettext("no worker"), WARNING),
    ]
    return next(
        ((label, level) for applies, label, level in conditions if applies),
        (gettext("no worker"), QUIET),
    )


def _behind(overview: QueueOverview, now: int, urls: Urls) -> Iterable[str]:
    """Return what the oldest blocked message waits for, with a link to it."""
    head = overview.head
    if head is None:
        return
    state = state_label(State.DEFERRED if head.is_waiting_run else head.state)
    if head.state == State.SCHEDULED and head.is_retry:
        state = gettext("retrying")
    if head.state == State.SCHEDULED and head.visible_at_ms > now:
        due = format_duration(head.visible_at_ms - now)
        state = gettext("%(state)s, in %(time)s") % {"state": state, "time": due}
    message = _linked(f"#{head.id}", urls.messages and f"{urls.messages}{head.id}/change/")
    blocked = gettext("%(count)s behind") % {"count": grouped(overview.stats.blocked)}
    blocked = _linked(blocked, urls.of_messages(queue=overview.stats.queue, state=BLOCKED))
    yield format_html("{} {} ({})", blocked, message, state)


def limits_of(overview: QueueOverview) -> list[str]:
    """Return the queue's limits with their use."""
    limits = overview.stats.limits
    texts = []
    if limits.max_in_flight:
        texts.append(
            gettext("%(count)s of %(limit)s in flight")
            % {"count": grouped(limits.in_flight), "limit": grouped(limits.max_in_flight)}
        )
    if limits.bucket is not None:
        texts.append(
            gettext("%(rate)s, %(tokens)s left")
            % {"rate": limits.bucket.rate, "tokens": grouped(limits.bucket.tokens)}
        )
    return texts + format_key_limits(limits.keys, overview.stats.held_by_keys, grouped)


def key_rows(
    overview: QueueOverview, keys: Iterable[KeyStats], urls: Urls, *, named: bool
) -> list[tuple[str, str, str]]:
    """Return each key, or "hidden", with its waiting messages and its leases."""
    queue, limits = overview.stats.queue, overview.stats.limits.keys or KeyLimits()
    rows = []
    for key in keys:
        name = printable(key.key) if named else gettext("hidden")
        if key.is_group:
            name = gettext("group %(group)s") % {"group": name}
            name = _linked(name, urls.of_messages(queue=queue, group=key.key) if named else "")
        in_flight = grouped(key.in_flight)
        if limit := 1 if key.is_group else limits.max_in_flight:
            in_flight = gettext("%(count)s of %(limit)s") % {
                "count": in_flight,
                "limit": grouped(limit),
            }
        rows.append((name, grouped(key.waiting), in_flight))
    return rows


def figures_of(overview: QueueOverview, situation: Situation, urls: Urls) -> list[Figure]:
    """Return the figures of a queue, in the order of the columns."""
    stats = overview.stats
    problems = situation.problems_of(stats.queue)
    plain = situation.counts[stats.queue]

    def count(number: int, note: tuple[str, str] = ("", QUIET), **filters: str) -> Figure:
        url = urls.of_messages(queue=stats.queue, **filters) if number else ""
        return Figure(grouped(number), note[0], PLAIN if number else QUIET, note[1], url)

    has_deadlines = plain.waiting > stats.counts[State.DEFERRED] or plain.is_partial
    waiting = count(plain.waiting, state=WAITING if has_deadlines else State.DEFERRED)
    is_part = plain.scheduled < stats.counts[State.SCHEDULED]
    recent = "", QUIET
    if died := stats.recent_dead_letters:
        recent = gettext("%(count)s last hour") % {"count": grouped(died)}, ALARM
    dead = count(stats.counts[State.DEAD_LETTERED], recent, state=State.DEAD_LETTERED)
    return [
        count(plain.ready, _due_for(overview, problems, situation.now), state=State.ACTIVE),
        count(plain.running, _slots(overview), state=State.LOCKED),
        count(plain.retrying, state=RETRYING)._replace(level=WARNING if plain.retrying else QUIET),
        count(plain.scheduled, state=NOT_DUE if is_part else State.SCHEDULED),
        waiting._replace(value=f"{waiting.value}+") if plain.is_partial else waiting,
        dead._replace(note_url=urls.of_recent_dead_letters(queue=stats.queue)),
        count(stats.counts[State.COMPLETED], state=State.COMPLETED),
        _times(overview),
    ]


def _due_for(overview: QueueOverview, problems: set[str], now: int) -> tuple[str, str]:
    if overview.stats.due_since_ms is None:
        return "", QUIET
    age = _rough(max(0, now - overview.stats.due_since_ms))
    level = ALARM if problems & {"unserved", "late"} else QUIET
    return gettext("for %(time)s") % {"time": age}, level


def _rough(ms: int) -> str:
    """Return a duration in its largest unit."""
    return format_duration(next((ms - ms % unit for unit in UNITS if ms >= unit), ms))


def _slots(overview: QueueOverview) -> tuple[str, str]:
    """Name the slots only if they throttle this queue, because other queues use them too."""
    if not overview.is_busy:
        return "", QUIET
    words = {"busy": grouped(overview.busy), "slots": grouped(overview.slots)}
    return gettext("%(busy)s/%(slots)s slots") % words, WARNING


def _times(overview: QueueOverview) -> Figure:
    if overview.run is None or overview.wait is None:
        return Figure("–", level=QUIET, column="wide")
    words = {
        "wait": format_precise_duration(overview.wait.median_ms),
        "run": format_precise_duration(overview.run.median_ms),
    }
    return Figure(
        gettext("wait %(wait)s") % words, note=gettext("run %(run)s") % words, column="wide"
    )


def time_rows(overview: QueueOverview) -> list[tuple[str, str, str]]:
    """Return a label, the median and the 95th percentile for the wait time and the run time."""
    rows = ((gettext("Wait time"), overview.wait), (gettext("Run time"), overview.run))
    return [
        (label, format_precise_duration(times.median_ms), format_precise_duration(times.p95_ms))
        for label, times in rows
        if times is not None
    ]
