"""The single calls that the overview names: those with a warning, and those that run longest."""

from collections.abc import Collection, Sequence
from typing import Any

from django.http import HttpRequest
from django.utils.translation import gettext, ngettext

from ...models import Message
from ...monitoring.inspection.shown_calls import load_small_calls
from ...types import TaskWarning
from ...utils.formatting import format_duration
from ..charts import grouped
from ..formatting import printable
from ..messages.columns import MessageColumns
from .situation import WARNING, Situation, StatusItem

MAX_NAMED = 5
"""The most warnings that are named, and the most running calls."""


def calls_context(
    request: HttpRequest, message_admin: MessageColumns | None, situation: Situation
) -> tuple[list[StatusItem], list[dict[str, Any]]]:
    """Return the warnings for the status line, and the rows of the longest-running calls."""
    using = Message.objects.database
    warnings = situation.health.task_warnings
    running = [call for call in situation.survey.running if call.queue in situation.counts]
    if not (
        isinstance(message_admin, MessageColumns) and message_admin.has_view_permission(request)
    ):
        return _counted(warnings), []
    named, running = warnings[:MAX_NAMED], running[:MAX_NAMED]
    warned = {warning.id for warning in named}
    messages = _visible(request, message_admin, warned | {call.id for call in running})
    sees_all = not message_admin.hides_rows(request)
    facts = [
        StatusItem(
            _text(warning, counts=sees_all), WARNING, message_admin.url("change", warning.id)
        )
        for warning in named
        if warning.id in messages
    ]
    load_small_calls(using, [messages[call.id] for call in running if call.id in messages])
    rows = [
        {
            "id": call.id,
            "url": message_admin.url("change", call.id),
            "call": message_admin.short_subject(message),
            "queue": call.queue,
            "progress": message_admin.shown_progress(message),
            "time": format_duration(max(0, situation.now - call.locked_at)),
            "level": WARNING if call.id in warned else "",
        }
        for call in running
        if (message := messages.get(call.id))
    ]
    return facts + (_counted(warnings) if sees_all and warnings != named else []), rows


def sees_all_messages(request: HttpRequest, message_admin: object) -> bool:
    """Return whether the user may learn of any task and message, as the text of a problem tells."""
    return (
        isinstance(message_admin, MessageColumns)
        and message_admin.has_view_permission(request)
        and not message_admin.hides_rows(request)
    )


def _visible(
    request: HttpRequest, message_admin: MessageColumns, ids: Collection[int]
) -> dict[int, Message]:
    rows = message_admin.get_queryset(request).only("queue", "subject", "content_type", "progress")
    messages = {}
    for message in rows.filter(pk__in=ids).order_by():
        if message_admin.has_view_permission(request, message):
            message.content_view = message_admin.content_view(request, message)
            messages[message.pk] = message
    return messages


def _text(warning: TaskWarning, *, counts: bool) -> str:
    text = printable(f"{warning.task} #{warning.id} {warning.text}")
    more = gettext("%(count)s more") % {"count": grouped(warning.calls - 1)}
    return f"{text} ({more})" if counts and warning.calls > 1 else text


def _counted(warnings: Sequence[TaskWarning]) -> list[StatusItem]:
    count = sum(warning.calls for warning in warnings)
    text = ngettext(
        "%(count)s call may be stuck: see “manage.py mqlite health”",
        "%(count)s calls may be stuck: see “manage.py mqlite health”",
        count,
    )
    return [StatusItem(text % {"count": grouped(count)}, WARNING)] if count else []
