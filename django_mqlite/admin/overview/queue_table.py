"""The table of queues, with its filter and its chart: the status and the counts of each queue."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from django.utils.html import format_html
from django.utils.timezone import localtime
from django.utils.translation import gettext

from ...exceptions import QueueNotFound
from ...limits import Pause
from ...models import Queue
from ...monitoring.health.rules import SCOPES, TASK
from ...monitoring.inspection.task_warnings import LONG_RUNNING
from ...monitoring.lists import is_filling
from ...monitoring.statistics.backlog import Trend, trends
from ...queue.limits.pauses import all_pauses, pauses_of
from ...queue.support.states import BLOCKED
from ...queue.workers import split_by_life
from ...timing import EPOCH, moment
from ...types import QueueOverview, State
from ...utils.formatting import format_duration, format_time, printable, state_label
from ..charts import attempts_chart, combined
from ..formatting import grouped, joined, linked, rough
from ..marks import ALARM, IDLE, WARNING, WORKING, mark
from ..messages.tabs import shown_counts
from .situation import Situation, Urls

MAX_UNFILTERED = 10
"""The filter is offered for more queues than this."""


def overview_context(situation: Situation, urls: Urls, query: Mapping[str, str]) -> dict[str, Any]:
    """Return the queues that match the query, the troubled ones first, and their attempts."""
    word, problems_only = query.get("q", "").strip(), bool(query.get("problems"))
    live, _silent = split_by_life(situation.workers)
    known = trends(Queue.objects.database, list(situation.counts), live)
    rows = [
        queue_row(o, situation, urls, known.get(o.stats.queue), _own_pauses(o))
        for o in situation.overviews
    ]
    shown = {
        row.name: row
        for row in sorted(rows, key=lambda row: -row.trouble)
        if word.casefold() in row.name.casefold() and (row.trouble or not problems_only)
    }
    minutes = combined(row.minutes for row in situation.overviews if row.stats.queue in shown)
    has_attempts = any(minute.completed or minute.failed for minute in minutes)
    as_of = f"{localtime(moment(situation.now) or EPOCH):%H:%M:%S}"
    return {
        "rows": list(shown.values()),
        "has_queues": bool(rows),
        "has_filter": len(rows) > MAX_UNFILTERED or word or problems_only,
        "word": word,
        "problems_only": problems_only,
        "chart": has_attempts and attempts_chart(minutes, gettext("attempts per minute")),
        "as_of": gettext("As of %(time)s") % {"time": as_of},
    }


def _own_pauses(overview: QueueOverview) -> list[Pause]:
    with suppress(QueueNotFound):  # it has just been deleted
        if overview.stats.paused:
            return pauses_of(Queue.objects.database, overview.stats.queue)
    return []


def _has_paused_scope(overview: QueueOverview) -> bool:
    """Return whether calls are held back in a queue that has a paused key or group."""
    with suppress(QueueNotFound):
        if overview.stats.held_by_keys and not overview.stats.paused:
            return bool(all_pauses(Queue.objects.database, overview.stats.queue, limit=1))
    return False


def pause_terms(pause: Pause, now: int, urls: Urls) -> Iterator[str]:
    """Yield the end of a pause, and its reason or the call that has requested it."""
    if pause.until:
        yield gettext("until %(time)s") % {"time": format_time(pause.until, now=now)}
    if (id := pause.requested_by) is not None:
        yield linked(gettext("requested by #%(id)s") % {"id": id}, urls.of_message(id))
    if pause.reason:
        yield format_html("<span>{}</span>", printable(pause.reason))


class QueueRow(NamedTuple):
    """A queue. `counts` has the HTML for each of TABS, and `trouble` is 0 if nothing is marked."""

    name: str
    paused: bool
    url: str
    status: str
    counts: Mapping[str, str]
    oldest: str
    trouble: int


def queue_row(
    overview: QueueOverview,
    situation: Situation,
    urls: Urls,
    trend: Trend | None,
    pauses: Sequence[Pause],
) -> QueueRow:
    stats, name = overview.stats, overview.stats.queue
    label, shape = _condition(overview, situation.problems_of(name), situation.now)
    details = [text for pause in pauses for text in pause_terms(pause, situation.now, urls)]
    if _has_paused_scope(overview):
        details.append(gettext("a key or a group is paused"))
    details += [trend.forecast if trend else "", *_behind(overview, situation.now, urls)]
    if is_silent := name in situation.health.silent_subscriptions:
        url = urls.of_subscription(name)
        details.append(linked(gettext("receives nothing: check its filter"), url))
    if shape != ALARM and (is_silent or situation.has_finding(name)):
        shape = WARNING
    counts = shown_counts([(stats, situation.counts[name])])
    marks = list(_marks(overview, situation))
    for state, level, why in marks:
        counts[state] = format_html('<span title="{}">{}</span>', why, mark(level, counts[state]))
    for state, count in counts.items():
        url = urls.of_messages(queue=name, state=state)
        url = urls.of_dead_letters(name) if state == State.DEAD_LETTERED else url
        counts[state] = count if count == "0" else linked(count, url)
    return QueueRow(
        name=name,
        paused=stats.paused,
        url=urls.of_queue(name),
        status=joined(mark(shape, label), *details),
        counts=counts,
        oldest="" if stats.due_since_ms is None else rough(situation.now - stats.due_since_ms),
        trouble={ALARM: 3, WARNING: 2}.get(shape, int(bool(marks))),
    )


def _marks(overview: QueueOverview, situation: Situation) -> Iterator[tuple[str, str, str]]:
    """Yield the state, the level and the reason of each count that needs attention."""
    if recent := overview.stats.recent_dead_letters:
        text = gettext("%(count)s in the last hour") % {"count": grouped(recent)}
        yield State.DEAD_LETTERED, ALARM, text
    warnings = situation.health.task_warnings
    if any((w.code, w.queue) == (LONG_RUNNING, overview.stats.queue) for w in warnings):
        yield State.LOCKED, WARNING, gettext("Running longer than usual")


def _condition(overview: QueueOverview, problems: set[str], now: int) -> tuple[str, str]:
    is_due = overview.stats.due_since_ms is not None
    is_working = is_due or overview.stats.counts[State.LOCKED] > 0
    throttled = ALARM if "late" in problems else WORKING
    is_collecting = (
        overview.workers > 0
        and overview.stats.counts[State.ACTIVE] > 0
        and is_filling(Queue.objects.connection, overview.stats.queue, now=now)
    )
    conditions = [
        (overview.stats.paused, gettext("paused"), WARNING),
        ("unserved" in problems, gettext("no worker"), ALARM),
        (any(SCOPES[code] == TASK for code in problems), gettext("failing"), ALARM),
        (bool(problems - {"late"}), gettext("stuck"), ALARM),
        (overview.is_busy, gettext("all slots busy"), throttled),
        (is_due and overview.stats.limits.room == 0, gettext("at its limit"), throttled),
        ("late" in problems, gettext("late"), ALARM),
        (overview.stats.held_by_keys > 0 and not is_working, gettext("held back"), WORKING),
        (overview.workers > 0 and is_working, gettext("working"), WORKING),
        (is_collecting, gettext("waiting for a list to fill"), WORKING),
        (overview.workers > 0 and overview.stats.retrying > 0, gettext("retrying"), WORKING),
        (overview.workers > 0, gettext("idle"), IDLE),
        (True, gettext("no worker"), WARNING if is_due else IDLE),
    ]
    return next((label, shape) for applies, label, shape in conditions if applies)


def _behind(overview: QueueOverview, now: int, urls: Urls) -> Iterator[str]:
    """Yield what the oldest blocked message waits for, with a link to it."""
    if (head := overview.head) is None:
        return
    state = state_label(State.DEFERRED if head.is_waiting_run else head.state)
    if head.state == State.SCHEDULED and head.is_retry:
        state = gettext("retrying")
    if head.state == State.SCHEDULED and head.visible_at_ms > now:
        due = format_duration(head.visible_at_ms - now)
        state = gettext("%(state)s, in %(time)s") % {"state": state, "time": due}
    blocked = gettext("%(count)s behind") % {"count": grouped(overview.stats.blocked)}
    blocked = linked(blocked, urls.of_messages(queue=overview.stats.queue, state=BLOCKED))
    yield format_html("{} {} ({})", blocked, linked(f"#{head.id}", urls.of_message(head.id)), state)
