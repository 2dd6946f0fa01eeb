"""The last runs and the last error of a task, with what the user may see of their messages.

The counts have the sequence numbers of these messages, so nothing is searched. `message_admin` is
None for a user who may not view messages.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from django.db.models import Case, QuerySet, When
from django.db.models.functions import Length
from django.db.models.lookups import LessThanOrEqual
from django.http import HttpRequest
from django.utils.translation import gettext, gettext_lazy

from ...models import Message
from ...monitoring.inspection.shown_calls import MAX_LISTED_BYTES
from ...monitoring.statistics.task_counts import EndedAttempt
from ...monitoring.statistics.task_stats import TaskStats
from ...queue.support.states import RETRYING
from ...timing import moment
from ...types import State
from ...utils.formatting import format_precise_duration
from ...utils.task_terms import name_for_task
from ..formatting import age, displayable, linked
from ..marks import mark
from ..messages.attempts import failed_attempts
from ..messages.content import content_of
from ..messages.page import MessagePage
from ..messages.summary import call_of

OUTCOMES = {
    "completed": (State.COMPLETED, gettext_lazy("completed")),
    "retried": (RETRYING, gettext_lazy("failed attempt")),
    "dead_lettered": (State.DEAD_LETTERED, gettext_lazy("failed")),
    "deferred": (State.DEFERRED, gettext_lazy("waiting")),
}


def error_classes(
    request: HttpRequest, message_admin: MessagePage | None, tasks: Iterable[TaskStats]
) -> dict[str, str]:
    """Return the class of each task's last error, by task."""
    names = {run.id: task.name for task in tasks if (run := task.counts.last_failure)}
    if message_admin is None:
        return {}
    rows = message_admin.get_queryset(request).only("queue", "subject", "error_class")
    messages = _visible(request, message_admin, rows, names)
    return {
        names[id]: displayable(name_for_task(message.error_class or ""))
        for id, message in messages.items()
    }


def _visible(
    request: HttpRequest, admin: MessagePage, rows: QuerySet[Message], names: Mapping[int, str]
) -> dict[int, Any]:
    """Return the messages by id. After a restore or a flush, an id may be another task's."""
    return {
        message.pk: message
        for message in rows.filter(pk__in=names).order_by()
        if message.subject == names[message.pk] and admin.has_view_permission(request, message)
    }


def runs_of(
    request: HttpRequest, message_admin: MessagePage | None, task: TaskStats
) -> dict[str, Any]:
    """Return the context of the last runs and of the last error."""
    runs, failure = task.counts.last_runs, task.counts.last_failure
    if message_admin is None:
        return {"runs": list(map(_row, runs)), "failure": failure and _row(failure)}
    names = {run.id: task.name for run in [*runs, failure] if run}
    messages = _with_small_bodies(request, message_admin, names)
    if message_admin.hides_rows(request):  # a message that is gone may have been a hidden one
        runs = [run for run in runs if run.id in messages]
        failure = failure if failure and failure.id in messages else None

    def row(run: EndedAttempt) -> dict[str, Any]:
        if (message := messages.get(run.id)) is None:
            return _row(run) | {"call": gettext("#%(id)d has been deleted.") % {"id": run.id}}
        return _row(run) | {"call": linked(call_of(message), message_admin.url("change", run.id))}

    context: dict[str, Any] = {"runs": list(map(row, runs)), "shows_messages": True}
    if failure:
        context["failure"] = row(failure)
        if message := messages.get(failure.id):
            context["error"] = next(reversed(failed_attempts(message)), None)
            context["reason"] = displayable(name_for_task(content_of(message).reason))
    return context


def _with_small_bodies(
    request: HttpRequest, admin: MessagePage, names: Mapping[int, str]
) -> dict[int, Message]:
    """Return the messages by id; a large body stays deferred."""
    is_small = LessThanOrEqual(Length("body"), MAX_LISTED_BYTES)
    rows = admin.get_queryset(request).defer("body", "log", "result")
    rows = rows.annotate(small_body=Case(When(is_small, then="body")))
    messages = _visible(request, admin, rows, names)
    for message in messages.values():
        message.content_view = admin.content_view(request, message)
        if message.small_body is not None:
            message.body = message.small_body
    return messages


def _row(run: EndedAttempt) -> dict[str, Any]:
    return {
        "ended": age(moment(run.ended_at)),
        "outcome": mark(*OUTCOMES[run.outcome]),
        "ran": format_precise_duration(run.ran_ms),
        "waited": format_precise_duration(run.waited_ms),
    }
