"""The report of a progress bar for a Celery task, from its messages and its state."""

import json
import math
from collections.abc import Mapping
from dataclasses import replace
from typing import Any
from uuid import UUID

from celery import states
from celery.backends.base import DisabledBackend
from celery.result import AsyncResult, EagerResult

from ...message import CELERY, CELERY_RETRY
from ...message.task_properties import CELERY_OWN
from ...models import Message
from ...progress.reports import Report, as_cancelled, new_report
from ...progress.tokens import ProgressToken
from ...queue.delivery.progress import as_number
from ...types import UNFINISHED, State
from ...utils.error_text import storable_within, text_of
from ...utils.formatting import escape_bidi
from ...utils.validation import MAX_TEXT
from ..owners import active_owner, with_suffix
from ..project import app_of_task
from ..runs import records
from .storage import is_of_tasks, is_storable


def progress_bar(result: Any, token: ProgressToken) -> ProgressToken | Report | None:
    """Return the token for an AsyncResult or the id of a known task, and otherwise None.

    An eager task has stored nothing, so its report is returned instead.
    """
    if isinstance(result, EagerResult):
        return _ended(result.state, result.result, token)
    is_result = isinstance(result, AsyncResult)
    if not (is_result or isinstance(result, str | UUID)) or not is_storable(id := str(result)):
        return None
    message = _newest_message(id)
    token = token._replace(celery_id=id + _token_suffix(), number=message.pk if message else 0)
    if is_result or message or records(active_owner()).has_predecessor(id) or _newest_message(id):
        return token
    return None if _meta(id, None)["status"] == states.PENDING else token


def read_report(token: ProgressToken) -> Report:
    """Return the task's report.

    A task is first named by its predecessor in a chain or a chord, then has a message, and then a
    result. They are read in that order, so that a task that moves on meanwhile is still found.
    """
    has_predecessor: bool | None = False
    message = _newest_message(id := token.celery_id.removesuffix(_token_suffix()))
    if message is None or message.state not in UNFINISHED:
        has_predecessor, message = records(active_owner()).has_predecessor(id), _newest_message(id)
    meta = _meta(id, message)
    state, info = meta["status"], meta.get("result")
    if state in states.READY_STATES:
        return _ended(state, info, token)
    if message is not None and message.state in UNFINISHED:
        return _unfinished(message, info if isinstance(info, Mapping) else {})
    if message is not None and message.state == State.DEAD_LETTERED:  # with ignore_result
        reason = message.dead_letter_reason
        return _ended(states.REVOKED if reason == "Discarded" else states.FAILURE, reason, token)
    was_sent = message is not None or token.number or state != states.PENDING
    may_follow = has_predecessor or (has_predecessor is None and not was_sent)
    return new_report("waiting" if may_follow else "unknown")


def _token_suffix() -> str:
    """Return the active schema's suffix, so that a token shows nothing on another's domain."""
    return with_suffix("", owner) if (owner := active_owner()) else ""


def _newest_message(task_id: str) -> Message | None:
    """Each retry has a message. Sort in Python, so that only one index fits the query."""
    messages = Message.unscoped.using(Message.objects.database).order_by()
    calls = messages.filter(is_of_tasks([task_id]), content_type=CELERY).only(
        "state", "subject", "reply_to", "delivery_count", "dead_letter_reason"
    )
    own = (message for message in calls if message.reply_to not in CELERY_OWN)
    return max(own, key=lambda message: message.pk, default=None)


def _meta(task_id: str, message: Message | None) -> Mapping[str, Any]:
    name = message.subject if message else None
    app = app_of_task(name, None)
    backend = getattr(app.tasks.get(name), "backend", app.backend)
    if isinstance(backend, DisabledBackend):
        return {"status": states.PENDING}
    meta: Mapping[str, Any] = backend.get_task_meta(task_id, cache=False)
    return meta


def _unfinished(message: Message, info: Mapping[str, Any]) -> Report:
    is_retry = message.reply_to == CELERY_RETRY or message.delivery_count > 0
    status = "running" if message.state == State.LOCKED else "retrying" if is_retry else "waiting"
    text = info.get("description") or info.get("text") or ""
    text = escape_bidi(storable_within(text, MAX_TEXT)) if isinstance(text, str) else ""
    return new_report(status, _percent(info), text=text)


def _percent(info: Mapping[str, Any]) -> int | None:
    """Read the keys of Celery's manual, of celery-progress, and of applications such as Weblate."""
    done, total = as_number(info.get("current", info.get("done"))), as_number(info.get("total"))
    percent = 100 * done / total if total > 0 else math.nan
    if math.isnan(percent):
        percent = as_number(info.get("percent", info.get("progress")))
    return None if math.isnan(percent) else round(max(0.0, min(percent, 100.0)))


def _ended(state: str, value: Any, token: ProgressToken) -> Report:
    if state == states.SUCCESS:
        report = new_report("successful", 100)
        if token.show_result:
            outcome = escape_bidi(value) if isinstance(value, str) else ""
            report = replace(report, result=_as_json(value), outcome=outcome)
        return report
    if state in states.PROPAGATE_STATES:
        is_cancelled = state == states.REVOKED and text_of(value) != "expired"
        error = text_of(value) if token.show_error else None
        report = new_report("failed", error=error, outcome=escape_bidi(error or ""))
        return as_cancelled(report) if is_cancelled else report
    return new_report("unknown")


def _as_json(value: Any) -> Any:
    """Return the value with text for what a browser cannot parse, such as a date or NaN."""
    return json.loads(json.dumps(value, default=str, skipkeys=True), parse_constant=str)
