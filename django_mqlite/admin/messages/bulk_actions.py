"""Actions on selected messages or on all that match, in batches.

The batches of one request take at most two seconds; then the page offers to continue or to stop.
"""

import time
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from django.contrib import messages
from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.core.exceptions import PermissionDenied
from django.db import OperationalError
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models import QuerySet
from django.http import HttpRequest
from django.template.response import TemplateResponse
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from ... import timing
from ...extensions.app_hooks import workflow_hooks
from ...models import DeadLetter, Message, Queue
from ...monitoring.statistics.queues import MAX_FINISHED, bounded_stats
from ...operations import bulk
from ...operations.discard_log import summarizing_discards
from ...queue.support.conditions import among, without_index
from ...types import BulkCount, State
from ..base import SELECT_ACROSS, BaseAdmin, nothing_changed, selects_all
from ..formatting import grouped, with_code
from .action_feedback import (
    REFUSALS,
    confirmation,
    is_accepted,
    is_confirmed,
    note_of_discarded,
    notes_of_advice,
    notes_of_stopping,
    options_form,
    report,
    require_target,
    warn_of_kept,
    warn_of_unserved,
)
from .action_forms import ActionForm
from .action_operations import Options
from .actions import REDRIVE, REOPEN, Action, is_permitted, suspended_runs
from .bulk_log import entry_of, log_batch
from .bulk_progress import MAX_SELECTED, BulkProgress, skip_notes
from .causes import CAUSE
from .filter_labels import looked_for
from .page import MAX_VIEWABLE
from .task_counts import task_table

MAX_SECONDS = 2.0
"""Seconds that the batches of one request may take, so that the user sees progress and can stop."""


def act_on_many(
    model_admin: BaseAdmin, request: HttpRequest, matching: QuerySet[Message], action: Action
) -> TemplateResponse | None:
    """Act on messages on which the action is possible, and report how many are skipped.

    Returns the page to confirm or to continue, or None to go back to the list.
    """
    if "stop" in request.POST:
        progress = BulkProgress.from_post(request.POST)
        text = gettext("Stopped: %(done)s %(left)s were left.")
        text %= {"done": action.done % {"count": progress.done}, "left": grouped(progress.left)}
        model_admin.message_user(request, text, messages.WARNING)
        _warn_of_skipped(model_admin, request, action, progress)
        return None
    by_state = _for_state_indexes(request, matching, action)
    form = options_form(model_admin, request, _confirmed_rows(request, by_state, action), action)
    posted = BulkProgress.from_post(request.POST) if is_confirmed(request) else None
    if posted and is_accepted(form, action, () if posted.done else posted.ids):
        return _run_on_many(model_admin, request, matching, action, form)
    return _ask(model_admin, request, matching, action, form)


def _ask(
    model_admin: BaseAdmin,
    request: HttpRequest,
    matching: QuerySet[Message],
    action: Action,
    form: ActionForm,
) -> TemplateResponse | None:
    """Select the messages, and return the page that confirms them; None if there are none."""
    by_state = _for_state_indexes(request, matching, action)
    spares = action.name == REDRIVE.name and selects_all(request) and not names_a_reason(request)
    selection = _select(by_state, action, skips_discarded=spares)
    ids = sorted(selection.ids)
    counted = matching if _may_count_unfit(model_admin, request) else matching.none()
    progress = _start(request, counted, action, ids, selection.done)
    seen = len(ids) + progress.unfit + progress.running + progress.discarded + progress.suspended
    if progress.left < len(ids) or (model_admin.checks_each_row and seen >= MAX_VIEWABLE):
        text = gettext(
            "More rows match than fit into one confirmation. Repeat the action afterwards."
        )
        model_admin.message_user(request, text, messages.WARNING)
    warn_of_kept(model_admin, request, selection.done)
    if not ids:
        if not (progress.discarded or progress.suspended or selection.done.kept):
            model_admin.message_user(request, action.refused, messages.WARNING)
        _warn_of_skipped(model_admin, request, action, progress)
        return None
    is_new_retry = action.name == REDRIVE.name and not form.is_bound
    if is_new_retry and not workflow_hooks().can_redrive_any(selection.using, ids):
        report(model_admin, request, action, BulkCount(moved_on=ids), "", ids=())
        _warn_of_skipped(model_admin, request, action, progress)
        return None
    advice = notes_of_advice(model_admin, request, ids if action.name == REDRIVE.name else ())
    return confirmation(
        model_admin,
        request,
        action,
        question=action.question % {"count": progress.left},
        button=action.confirm,
        looked_for=[] if {*request.GET} == {CAUSE} else looked_for(model_admin, request),
        tasks=task_table(model_admin, request, progress.ids),
        notes=[
            *skip_notes(action, progress),
            *(() if spares else note_of_discarded(by_state, action)),
            *advice,
            *notes_of_stopping(action, ids),
        ],
        hidden=[*_same_messages(request, action), *progress.hidden()],
        back=request.get_full_path(),
        form=form,
    )


def _select(rows: QuerySet[Message], action: Action, *, skips_discarded: bool) -> bulk.Selection:
    operation = action.operation({})
    check = operation.check if action is REOPEN else None  # the others depend on the form
    return bulk.select(
        action.narrowed(rows),
        replace(operation, skips_discarded=skips_discarded, check=check),
        MAX_SELECTED + 1 if State.COMPLETED in action.states else None,
    )


def names_a_reason(request: HttpRequest) -> bool:
    """Return whether the list is filtered by a reason or a cause, which may be "Discarded"."""
    return bool(request.GET.get("reason") or request.GET.get(CAUSE))


def _confirmed_rows(
    request: HttpRequest, rows: QuerySet[Message], action: Action
) -> QuerySet[Message]:
    """Return the rows that the form is for. Failures after the question do not affect it."""
    if action.name != REDRIVE.name:
        return rows.filter(state__in=action.states)
    if is_confirmed(request):
        rows = rows.filter(finished_at__lte=BulkProgress.from_post(request.POST).until)
    return rows.filter(state=State.DEAD_LETTERED)


def _for_state_indexes(
    request: HttpRequest, matching: QuerySet[Message], action: Action
) -> QuerySet[Message]:
    """Make a later filter by state use its index, because the other indexes have all results."""
    if not selects_all(request) or State.COMPLETED in action.states:
        return matching
    queue = request.GET.get("queue")
    names = [queue] if queue else Queue.objects.values("name")
    return without_index(matching).filter(queue__in=names)


def _may_count_unfit(model_admin: BaseAdmin, request: HttpRequest) -> bool:
    """Return False if counting the skipped messages could read a long history of results."""
    if not selects_all(request) or model_admin.checks_each_row or model_admin.model is DeadLetter:
        return True
    queues = bounded_stats(Message.objects.database)
    return sum(stats.counts[State.COMPLETED] for stats in queues) <= MAX_FINISHED


def _start(
    request: HttpRequest,
    matching: QuerySet[Message],
    action: Action,
    ids: Sequence[int],
    skipped: BulkCount,
) -> BulkProgress:
    """Begin with `ids`, and count the other messages that the user has chosen."""
    suspended = matching.filter(suspended_runs()).count() if action.wakes else 0
    others = matching.exclude(suspended_runs()) if suspended else matching
    unfit = others.exclude(action.condition, state__in=action.states).count()
    selected = 0 if selects_all(request) else len({*request.POST.getlist(ACTION_CHECKBOX_NAME)})
    changed = max(0, selected - len(ids) - unfit - suspended - len(skipped.kept))
    return replace(
        BulkProgress.start(ids),
        unfit=max(0, unfit - len(skipped.running)),
        running=len(skipped.running),
        changed=changed,
        suspended=suspended,
        discarded=len(skipped.discarded),
    )


@dataclass(slots=True)
class _Batches:
    """The batches of one request, each with its permission checks and its update of the log."""

    model_admin: BaseAdmin
    request: HttpRequest
    matching: QuerySet[Message]
    action: Action
    options: Options
    progress: BulkProgress
    """The position after the last committed batch."""
    result: BulkCount = field(default_factory=BulkCount)
    queues: set[str] = field(default_factory=set)
    """The queues of the changed messages."""
    _uncommitted: BulkProgress = field(init=False)

    def run(self) -> None:
        """Run batches until all messages are handled or the request has taken MAX_SECONDS."""
        start, stop_at = self.progress, time.monotonic() + MAX_SECONDS
        operation = self.action.operation({**_with_delay(self.options, start), "ids": start.ids})
        # A lease that began later is not one that the user has confirmed to end.
        unchanged = self.action.narrowed(self.matching)
        unchanged = unchanged.exclude(state=State.LOCKED, locked_at__gt=start.due)
        ids = deque(sorted(start.ids, reverse=operation.newest_first))
        logged = replace(operation, change=partial(self._change, operation))
        selection = bulk.Selection(Message.objects.database, logged, ids, unchanged, start.until)
        batches = selection.batches()
        while selection.ids and time.monotonic() < stop_at:
            self._uncommitted = self.progress
            self.result = next(batches)
            changed = start.left - len(selection.ids) - self.result - len(self.result.kept)
            self.progress = replace(
                self._uncommitted, ids=list(selection.ids), changed=start.changed + changed
            )

    def _change(
        self,
        operation: bulk.Operation,
        connection: BaseDatabaseWrapper,
        ids: Sequence[int],
        now: int,
    ) -> int:
        model_admin, request, into = self.model_admin, self.request, self.options.get("into")
        # The list's filters are not tested again, because this holds SQLite's write lock.
        batch = list(among(model_admin.get_queryset(request), ids).only("queue"))
        _require_permission(model_admin, request, self.action, batch)
        if into and model_admin.checks_each_row:
            require_target(model_admin, request, into, batch)
        count = BulkCount().plus(operation.change(connection, ids, now))
        if count:
            following = self.progress.after(count, self.options.get("rate"))
            rows = [row for row in batch if row.pk not in count.kept]
            entry = entry_of(request, self.action, self.options, self.progress.entry)
            log_batch(model_admin, request, entry, rows, action=self.action, done=following.done)
            self._uncommitted = replace(following, entry=entry.pk)
            self.queues.update(into or row.queue for row in rows)
        return count


def _run_on_many(
    model_admin: BaseAdmin,
    request: HttpRequest,
    matching: QuerySet[Message],
    action: Action,
    form: ActionForm,
) -> TemplateResponse | None:
    """Run the batches of this request, and report the result or offer to continue."""
    posted, options = BulkProgress.from_post(request.POST), form.cleaned_data
    batches = _Batches(model_admin, request, matching, action, options, posted)
    try:
        with summarizing_discards(Message.objects.database):
            batches.run()
    except (OperationalError, PermissionDenied, *REFUSALS) as error:
        progress = batches.progress
        keeps_values = isinstance(error, OperationalError) and form.fields
        if keeps_values and not progress.done:
            form.add_error(None, nothing_changed(error))
            return _ask(model_admin, request, matching, action, form)
        warn_of_kept(model_admin, request, batches.result)
        text = gettext("Stopped by an error: %(done)s %(left)s were left. %(error)s")
        text %= {
            "done": action.done % {"count": progress.done},
            "left": grouped(progress.left),
            "error": error,
        }
        model_admin.message_user(request, with_code(text), messages.ERROR)
        if keeps_values:
            return _progress_page(model_admin, request, action, options, progress)
        _warn_of_skipped(model_admin, request, action, progress)
        return None
    progress, kept = batches.progress, batches.result
    if action.name in (REDRIVE.name, REOPEN.name) or options.get("into"):
        warn_of_unserved(model_admin, request, batches.queues)
    if progress.left > 0:
        warn_of_kept(model_admin, request, kept)
        return _progress_page(model_admin, request, action, options, progress)
    count = BulkCount(progress.done, **kept.skipped)
    report(model_admin, request, action, count, action.done % {"count": count}, ids=posted.ids)
    _warn_of_skipped(model_admin, request, action, progress)
    return None


def _warn_of_skipped(
    model_admin: BaseAdmin, request: HttpRequest, action: Action, progress: BulkProgress
) -> None:
    for text in skip_notes(action, progress):
        model_admin.message_user(request, text, messages.WARNING)


def _require_permission(
    model_admin: BaseAdmin, request: HttpRequest, action: Action, batch: Sequence[Message]
) -> None:
    """Raise PermissionDenied for a message that the project's admin does not show to the user."""
    for row in batch:
        if not is_permitted(model_admin, request, action, row):
            raise PermissionDenied(gettext("You may not change %(message)s.") % {"message": row})


def _with_delay(options: Options, progress: BulkProgress) -> Options:
    """Add the delay that continues the rate of the previous batches."""
    if not options.get("rate"):
        return options
    return {**options, "delay": max(0, progress.due - timing.now_ms()) / 1000}


def _progress_page(
    model_admin: BaseAdmin,
    request: HttpRequest,
    action: Action,
    options: Options,
    progress: BulkProgress,
) -> TemplateResponse:
    """Return the page whose buttons continue or stop the action."""
    field_values = [(name, value) for name, value in options.items() if value not in (None, "")]
    text = gettext("%(done)s %(left)s left.")
    return confirmation(
        model_admin,
        request,
        action,
        question=text
        % {"done": action.done % {"count": progress.done}, "left": grouped(progress.left)},
        button=_("Continue"),
        can_stop=True,
        is_result=True,
        hidden=[*_same_messages(request, action), *field_values, *progress.hidden()],
        back=request.get_full_path(),
    )


def _same_messages(request: HttpRequest, action: Action) -> list[tuple[str, object]]:
    """Return the fields that repeat the action for the same selection or filter."""
    across = [(SELECT_ACROSS, 1)] if selects_all(request) else []
    ids = request.POST.getlist(ACTION_CHECKBOX_NAME)
    return [("action", action.name), *across, *((ACTION_CHECKBOX_NAME, id) for id in ids)]
