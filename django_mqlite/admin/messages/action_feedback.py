"""The confirmation page of an action, and the report of its result."""

from collections.abc import Iterable, Sequence
from copy import copy
from typing import Any

from django.contrib import messages
from django.core.exceptions import PermissionDenied
from django.db.models import QuerySet
from django.http import HttpRequest
from django.template.response import TemplateResponse
from django.utils.translation import gettext, ngettext

from ...exceptions import MqliteError
from ...extensions.app_hooks import workflow_hooks
from ...models import Message
from ...monitoring.inspection.delays import by_cause, delay_warnings, unserved_warnings
from ...operations.bulk import DISCARDED, check
from ...queue.support.references import format_ids
from ...types import BulkCount, State
from ..base import BaseAdmin, nothing_changed
from ..formatting import LazyText, with_code
from .action_forms import ActionForm, has_ordered, target_queues
from .actions import DISCARD, EMPTY, REDRIVE, RESCHEDULE, RUN_NOW, Action

REFUSALS = (MqliteError, ValueError)
"""The errors with which an operation refuses a message."""


def options_form(
    model_admin: BaseAdmin, request: HttpRequest, rows: QuerySet[Message], action: Action
) -> ActionForm:
    """Return the form of the action's options for these messages."""
    names: list[str] = []
    if "into" in action.form.base_fields:
        names = target_queues(model_admin, request, rows, keeps_ids=action is RESCHEDULE)
    if names and not is_confirmed(request):
        own = list(rows.order_by().values_list("queue", flat=True).distinct()[:2])
        names = [name for name in names if [name] != own]  # the same as "their own queues"
    return action.form(
        request.POST if is_confirmed(request) else None,
        queues=names,
        has_ordered="priority" in action.form.base_fields and has_ordered(rows),
    )


def is_accepted(form: ActionForm, action: Action, ids: Sequence[int]) -> bool:
    """Return whether the form is valid, and add an error if its options do not fit a message."""
    if form.is_valid() and form.fields:
        try:
            check(Message.objects.database, action.operation(form.cleaned_data), ids)
        except REFUSALS as error:
            form.add_error(None, nothing_changed(error))
    return form.is_valid()


def require_target(
    model_admin: BaseAdmin, request: HttpRequest, into: str, batch: Sequence[Message]
) -> None:
    """Raise PermissionDenied for a message that would be hidden from the user in queue `into`."""
    for row in batch:
        moved = copy(row)
        moved.queue = into
        if not model_admin.has_view_permission(request, moved):
            raise PermissionDenied(gettext("You may not change %(message)s.") % {"message": row})


def confirmation(
    model_admin: BaseAdmin,
    request: HttpRequest,
    action: Action,
    *,
    question: str,
    button: LazyText,
    hidden: Sequence[tuple[str, object]],
    back: str,
    **context: Any,
) -> TemplateResponse:
    """Return the page whose button posts the confirmed action to the same URL."""
    return model_admin.render(
        request,
        "confirm",
        title=action.label,
        is_deletion=action.is_deletion,
        question=question,
        button=button,
        hidden=[("confirmed", "yes"), *hidden],
        back=back,
        **context,
    )


def note_of_discarded(matching: QuerySet[Message], action: Action) -> list[str]:
    """Return a warning if a retry includes work that someone has stopped on purpose."""
    discarded = matching.filter(state=State.DEAD_LETTERED, dead_letter_reason=DISCARDED)
    text = gettext("This includes work that was discarded on purpose.")
    return [text] if action.name == REDRIVE.name and discarded.exists() else []


def notes_of_stopping(action: Action, ids: Sequence[int]) -> list[str]:
    """Return what is left undone if the action discards or deletes these messages."""
    stopped = ids if action in (DISCARD, EMPTY) else ()
    return [
        with_code(text)
        for text in workflow_hooks().discard_warnings(Message.objects.database, stopped)
    ]


def notes_of_advice(model_admin: BaseAdmin, request: HttpRequest, ids: Sequence[int]) -> list[str]:
    """Return what finishes the work of these dead letters, if a bulk retry is not enough."""
    if not (ids and model_admin.may_view_every_row(request)):
        return []  # the advice names other messages
    return [
        with_code(text) for text in workflow_hooks().retry_advice(Message.objects.database, ids)
    ]


def is_confirmed(request: HttpRequest) -> bool:
    return request.POST.get("confirmed") == "yes"


def report(
    model_admin: BaseAdmin,
    request: HttpRequest,
    action: Action,
    count: BulkCount,
    done: str,
    *,
    ids: Sequence[int],
) -> None:
    """Show the text `done` and what the messages `ids` still wait for, or why nothing changed."""
    delays = []
    if count and not action.is_deletion:
        delays = delay_warnings(Message.objects.database, {*ids} - {*count.kept})
    if not count:
        text = gettext("Nothing was changed.") if count.kept else action.refused
        model_admin.message_user(request, text, messages.ERROR)
    elif action is not RUN_NOW or len(delays) < count:  # otherwise, "due now" would mislead
        model_admin.message_user(request, done, messages.SUCCESS)
    for text in delays:
        model_admin.message_user(request, with_code(text), messages.WARNING)
    warn_of_kept(model_admin, request, count)


def warn_of_kept(model_admin: BaseAdmin, request: HttpRequest, count: BulkCount) -> None:
    texts = {
        gettext("Kept because other tables refer to them: %(ids)s"): count.referenced,
        gettext(
            "Kept because unfinished or newer work has their unique key: %(ids)s"
        ): count.duplicates,
        gettext("Kept %(count)d whose workflow or batch has moved on: %(ids)s"): count.moved_on,
        gettext(
            "Kept because a call of their group is running or stays behind: %(ids)s"
        ): count.grouped,
        gettext("Kept because they are due later; see “Bring forward”: %(ids)s"): count.later,
        gettext(
            "Kept because their wait can end at any time; pause their queue instead: %(ids)s"
        ): count.waiting,
        gettext("Kept because they were rejected on purpose: %(ids)s"): count.rejected,
        gettext(
            "Kept because they or their children were cancelled or discarded: %(ids)s"
        ): count.cancelled,
        gettext("Kept because they have no failed step: %(ids)s"): count.no_failed_step,
        gettext(
            "Kept because a failed child was deleted, so they need a new run: %(ids)s"
        ): count.child_deleted,
        gettext(
            "Kept because a child workflow would fail again unless it is reopened too: %(ids)s"
        ): count.child_ended,
    }
    for text, ids in texts.items():
        if ids:
            words = {"count": len(ids), "ids": format_ids(ids)}
            model_admin.message_user(request, text % words, messages.WARNING)
    for note in notes_of_advice(model_admin, request, count.moved_on):
        model_admin.message_user(request, note, messages.WARNING)


def warn_of_unserved(model_admin: BaseAdmin, request: HttpRequest, queues: Iterable[str]) -> None:
    using = Message.objects.database
    reports = {queue: text for queue in queues for text in unserved_warnings(using, [queue])}
    for names, advice in by_cause(reports):
        text = ngettext(
            "Queue %(names)s has no live worker.",
            "Queues %(names)s have no live worker.",
            len(names),
        )
        text %= {"names": ", ".join(names)}
        model_admin.message_user(request, with_code(f"{text} {advice}"), messages.WARNING)


def warn_of_gone(model_admin: BaseAdmin, request: HttpRequest, id: int) -> None:
    text = gettext("Nothing was changed: #%(id)d was deleted or is in another state.") % {"id": id}
    if model_admin.may_view_every_row(request):
        explanation = Message.objects.explain(id, quote_errors=False)
        if "copy" in explanation.facts:
            text = gettext("Nothing was changed.") + f" #{id}: {explanation.text}."
    model_admin.message_user(request, text, messages.WARNING)
