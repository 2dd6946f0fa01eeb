"""The last runs and the last error of a task, with what the user may see of their messages.

The counts have the sequence numbers of these messages, so nothing is searched. `message_admin` is
None for a user who may not view messages.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from django.db.models import Case, QuerySet, When
from django.db.models.functions import Length
from django.db.models.lookups import LessThanOrEqual
from django.http import HttpRequest
from django.utils.translation import gettext, gettext_lazy

from ...message.typed_json import plain_value
from ...models import Message
from ...monitoring.statistics.task_counts import EndedAttempt
from ...monitoring.statistics.task_stats import TaskStats
from ...timing import moment
from ...utils.error_text import stored_failures
from ...utils.formatting import format_precise_duration, state_label
from ..formatting import age, failed_deliveries, printable
from ..messages.page import MessagePage

MAX_BODY_BYTES = 16_384
"""The arguments of a larger call are only on its message's page: masking them takes time."""

MAX_ARGUMENT_CHARACTERS = 200

RETRIED = gettext_lazy("failed, retried")


def error_classes(
    request: HttpRequest, message_admin: MessagePage | None, tasks: Iterable[TaskStats]
) -> dict[str, str]:
    """Return the class of each task's last error, by task."""
    names = {run.id: task.name for task in tasks if (run := task.counts.last_failure)}
    if message_admin is None:
        return {}
    rows = message_admin.get_queryset(request).only("queue", "subject", "error_class")
    messages = _visible(request, message_admin, rows, names)
    return {names[id]: printable(message.error_class or "") for id, message in messages.items()}


def _visible(
    request: HttpRequest,
    message_admin: MessagePage,
    rows: QuerySet[Message],
    names: Mapping[int, str],
) -> dict[int, Message]:
    """Return the messages by id. After a restore or a flush, an id may be another task's."""
    return {
        message.pk: message
        for message in rows.filter(pk__in=names).order_by()
        if message.subject == names[message.pk]
        and message_admin.has_view_permission(request, message)
    }


def runs_of(
    request: HttpRequest, message_admin: MessagePage | None, task: TaskStats
) -> dict[str, Any]:
    """Return the context of the last runs and of the last error."""
    runs, failure = task.counts.last_runs, task.counts.last_failure
    if message_admin is None:
        return {"runs": list(map(_row, runs)), "failure": failure and _row(failure)}
    messages = _with_small_bodies(
        request, message_admin, task.name, [*runs, *filter(None, [failure])]
    )
    if message_admin.hides_rows(request):  # a message that is gone may have been a hidden one
        runs = [run for run in runs if run.id in messages]
        failure = failure if failure and failure.id in messages else None

    def row(run: EndedAttempt) -> dict[str, Any]:
        if (message := messages.get(run.id)) is None:
            return {**_row(run), "id": run.id, "note": gettext("The message has been deleted.")}
        url = message_admin.url("change", run.id)
        return {**_row(run), "id": run.id, "url": url, **_call(request, message_admin, message)}

    context: dict[str, Any] = {"runs": list(map(row, runs)), "shows_messages": True}
    if failure:
        context["failure"] = row(failure)
        if message := messages.get(failure.id):
            context["error"] = _last_error(request, message_admin, message)
    return context


def _with_small_bodies(
    request: HttpRequest, message_admin: MessagePage, task: str, runs: Sequence[EndedAttempt]
) -> dict[int, Message]:
    """Return the messages of the runs; a large body stays deferred."""
    is_small = LessThanOrEqual(Length("body"), MAX_BODY_BYTES)
    rows = message_admin.get_queryset(request).defer("body", "result")
    rows = rows.annotate(small_body=Case(When(is_small, then="body")))
    messages = _visible(request, message_admin, rows, {run.id: task for run in runs})
    for message in messages.values():
        if (body := vars(message)["small_body"]) is not None:
            message.body = body
    return messages


def _row(run: EndedAttempt) -> dict[str, Any]:
    return {
        "ended": age(moment(run.ended_at)),
        "outcome": RETRIED if run.outcome == "retried" else state_label(run.outcome),
        "state": "held" if run.outcome == "retried" else run.outcome,
        "ran": format_precise_duration(run.ran_ms),
        "waited": format_precise_duration(run.waited_ms),
    }


def _call(request: HttpRequest, message_admin: MessagePage, message: Message) -> dict[str, str]:
    """Return the arguments on one line, or a note instead.

    They are read from the body as it is shown, so that the masks apply.
    """
    if not message_admin.has_view_body_permission(request, message):
        return {"note": gettext("hidden")}
    if "body" in message.get_deferred_fields():
        return {"note": gettext("Too long: see the message.")}
    try:
        call = plain_value(json.loads(message_admin.content_view(request, message).body() or ""))
        arguments = [json.dumps(value, ensure_ascii=False) for value in call["args"]]
        arguments += [
            f"{name}={json.dumps(value, ensure_ascii=False)}"
            for name, value in call["kwargs"].items()
        ]
    except (AttributeError, LookupError, RecursionError, TypeError, ValueError):
        return {"note": "…"}
    text = printable(", ".join(arguments))
    is_long = len(text) > MAX_ARGUMENT_CHARACTERS
    return {"arguments": f"{text[:MAX_ARGUMENT_CHARACTERS]}…" if is_long else text}


def _last_error(request: HttpRequest, message_admin: MessagePage, message: Message) -> str:
    if failures := stored_failures(message.errors)[-1:]:
        return failed_deliveries(failures, message_admin.content_view(request, message).error)
    return printable(message.dead_letter_reason or "")
