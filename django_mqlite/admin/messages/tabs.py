"""The tabs above the list of messages, and the counts of their states."""

from collections import Counter
from collections.abc import Iterable
from typing import Any

from django.contrib.admin.views.main import PAGE_VAR, SEARCH_VAR, ChangeList
from django.http import HttpRequest
from django.utils.http import urlencode
from django.utils.translation import gettext_lazy as _

from ...models import DeadLetter, Message
from ...monitoring.inspection.plain_states import PlainCounts, plain_counts
from ...monitoring.statistics.queues import MAX_FINISHED, bounded_stats
from ...queue.support.states import BLOCKED, NOT_DUE, RETRYING, WAITING
from ...types import QueueStats, State
from ..base import BaseAdmin
from ..formatting import LazyText, grouped
from ..words import FAILED

TABS: dict[str, LazyText] = {
    State.ACTIVE: _("Ready"),
    State.LOCKED: _("Running"),
    RETRYING: _("Retrying"),
    NOT_DUE: _("Scheduled"),
    WAITING: _("Waiting"),
    State.COMPLETED: _("Completed"),
    State.DEAD_LETTERED: FAILED,
}

STATE_LABELS: dict[str, LazyText] = TABS | {
    BLOCKED: _("blocked"),
    State.SCHEDULED: _("due later, for any reason"),
    State.DEFERRED: _("waiting without a deadline"),
}
"""Every value of the filter by state. The additional ones have a tab only while they are chosen."""

FINISHED = (State.COMPLETED, State.DEAD_LETTERED)

SHARED_FILTERS = (SEARCH_VAR, "queue", "task", "group", "error_class", "contains", "tenant")
"""The filters that mean the same in the list of dead letters."""


def shown_counts(queues: Iterable[tuple[QueueStats, PlainCounts]]) -> dict[str, str]:
    """Return the sum for each of TABS, followed by "+" if there may be more."""
    sums, partial = Counter[str](), set[str]()
    for stats, (*unfinished, is_partial) in queues:
        sums.update(dict(zip(TABS, [*unfinished, *map(stats.counts.get, FINISHED)], strict=True)))
        partial |= {WAITING} if is_partial else set()
    for state in FINISHED:
        if sums[state] > MAX_FINISHED:
            sums[state] = MAX_FINISHED
            partial.add(state)
    return {state: grouped(sums[state]) + "+" * (state in partial) for state in TABS}


def may_count(model_admin: BaseAdmin, request: HttpRequest, *ignored: str) -> bool:
    """Return whether the counts of whole queues are right for the list, and reveal nothing."""
    return {*request.GET} <= {"queue", PAGE_VAR, *ignored} and not model_admin.hides_rows(request)


def state_tabs(admin: BaseAdmin, request: HttpRequest, changelist: ChangeList) -> list[Any]:
    """Return the label, the URL, the count and the state of each tab."""
    using, current, counts = Message.objects.database, request.GET.get("state"), {}
    if may_count(admin, request, "state"):
        stats = bounded_stats(using, request.GET.get("queue"))
        counts = shown_counts(zip(stats, plain_counts(using, stats).values(), strict=True))
    states = [None, *(state for state in STATE_LABELS if state in TABS or state == current)]
    urls = {state: changelist.get_query_string({"state": state}) for state in states}
    letters = admin.admin_of(DeadLetter)
    filters = {name: value for name, value in changelist.params.items() if name != "state"}
    if letters and letters.has_view_permission(request) and {*filters} <= {*SHARED_FILTERS}:
        urls[State.DEAD_LETTERED] = f"{letters.url('changelist')}?{urlencode(filters)}"
        if letters.hides_rows(request):
            counts.pop(State.DEAD_LETTERED, None)
    return [(STATE_LABELS[s] if s else _("All"), urls[s], counts.get(s or ""), s) for s in states]
