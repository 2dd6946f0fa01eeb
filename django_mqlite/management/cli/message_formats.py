"""Messages as JSON documents, and as rows of a table."""

import json
from base64 import b64encode
from collections.abc import Callable, Iterable
from io import BytesIO
from typing import Any

from django_mqlite.message import encode_json
from django_mqlite.message.mail import MAIL, masked_mail, recipients_of
from django_mqlite.message.opaque import shown_envelope
from django_mqlite.message.shown_fields import View, shown_fields
from django_mqlite.models import Message
from django_mqlite.monitoring.inspection.privacy import is_masked
from django_mqlite.monitoring.inspection.shown_calls import (
    format_call,
    format_recipients,
    has_small_body,
    is_call,
    opaque_arguments,
)
from django_mqlite.queue.support.task_names import import_task_of
from django_mqlite.timing import iso
from django_mqlite.types import Explanation, State
from django_mqlite.utils.error_text import stored_failures
from django_mqlite.utils.formatting import (
    TASK_TYPES,
    attempts_of,
    format_cause,
    is_debounced,
    is_retrying,
    listed_state_label,
    members_of,
    shortened,
)

from ..terminal.output import ERROR, MAX_CAUSE, WARNING, Marked, age, beginning
from ..terminal.table import Column

FIRST_KEYS = (
    "queue", "state", "priority", "blocked", "delivery_count", "interruptions",
    "uncounted_retries", "enqueued_at", "visible_at", "expires_at", "finished_at", "message_id",
    "unique_key", "correlation_id", "reply_to", "group_id", "subject", "content_type", "properties",
)  # fmt: skip
"""The order of the keys before the body. All other shown fields follow the body."""
SUMMARY = (
    "id", "queue", "state", "priority", "blocked", "group_id", "subject", "message_id",
    "correlation_id", "delivery_count", "enqueued_at", "visible_at", "locked_until", "finished_at",
    "dead_letter_reason", "error_class", "limit_key", "unique_key", "debounce_until",
)  # fmt: skip
"""The columns that a list reads; none of them can be long."""
ERROR_TIMES = ("started_at", "failed_at")


def document(message: Message) -> dict[str, Any]:
    """Return a message as JSON, without the lock token, which grants the right to settle it."""
    values = {name: getattr(message, name) for name in shown_fields(View.JSON)}
    first = {name: values.pop(name) for name in FIRST_KEYS}
    errors = _errors(values.pop("errors") or [])
    return {"id": message.pk, **first, **_body_document(message), "errors": errors, **values}


def summary(message: Message) -> dict[str, Any]:
    """Return a row of a list as JSON. A completed batch with failures also has its counts."""
    values, counts = {name: getattr(message, name) for name in SUMMARY}, message.incomplete_batch
    return values | ({"batch": counts._asdict()} if counts else {})


def explanation_document(explanation: Explanation) -> dict[str, Any]:
    """Return the explanation of a message or of a schedule as JSON."""
    return {"code": explanation.code, "text": explanation.text, "facts": dict(explanation.facts)}


def _body_document(message: Message) -> dict[str, Any]:
    """Return `data`, or `body_base64` if the body is bytes or does not match its content type."""
    try:
        data = message.data
        encode_json(data, "data")  # json.loads() accepts NaN, which is not JSON
    except TypeError, ValueError, RecursionError:
        return {"data": None, "body_base64": b64encode(message.body).decode()}
    return {"data": data, "body_base64": None}


def _errors(stored: object) -> object:
    """Return the stored errors with ISO times; keep values from other programs unchanged."""
    if not isinstance(stored, list):
        return stored
    return [_error(error) if isinstance(error, dict) else error for error in stored]


def _error(stored: dict[str, Any]) -> dict[str, Any]:
    times = {name: stored[name] for name in ERROR_TIMES if isinstance(stored.get(name), int)}
    return stored | {name: iso(epoch_ms) for name, epoch_ms in times.items()}


GENERAL_REASONS = ("MaxDeliveryCountExceeded", "NotRetried")
"""Reasons for which the last error says more."""
LATER_REASONS = (*GENERAL_REASONS, "Discarded", "TTLExpired")
"""Reasons that do not come from a Reject, even if that is the last error."""


type Value = Callable[[Message], object]
"""Return a value of a message for a table; long texts are shortened."""


def _marked_state(message: Message) -> Marked:
    """Return the state in its color."""
    needs_attention = is_retrying(message) or message.incomplete_batch
    level = ERROR if message.state == State.DEAD_LETTERED else WARNING if needs_attention else ""
    return Marked(listed_state_label(message), level)


def _cause(message: Message, description: str | None = None, text: object = None) -> str:
    """Return why a message died or failed: its reason, unless the error says more."""
    reason, is_task = message.dead_letter_reason, message.content_type in TASK_TYPES
    death = format_cause(reason, description, is_task=is_task)
    error = format_cause(message.error_class, text, is_task=is_task)
    if death and message.error_class == "Reject" and not text and reason not in LATER_REASONS:
        return f"{error}: {death}"
    if error and (reason in GENERAL_REASONS or error == death or error.endswith(f": {death}")):
        return error
    return ", ".join(filter(None, (death, error)))


def _current_cause(message: Message) -> str | None:
    """Return the cause, but not the error of an earlier attempt if the message has completed."""
    return shortened(members_of(message) if message.state == State.COMPLETED else _cause(message))


def _full_cause(message: Message) -> str | None:
    recorded = stored_failures(message.errors)
    text = recorded[-1].get("message") if recorded else None
    return shortened(_cause(message, message.dead_letter_description, text), MAX_CAUSE)


def recipients_or_subject(message: Message) -> str | None:
    """Return the recipients of a mail, and the subject of any other message."""
    envelope = BytesIO(message.body).readline() if message.content_type == MAIL else None
    return format_recipients(recipients_of(envelope), shortened) or shortened(message.subject)


def _call_or_subject(message: Message) -> str | None:
    """Return the call of a task, without arguments if the admin may mask any of them."""
    if not is_call(message):
        return recipients_or_subject(message)
    import_task_of(message)
    has_masks = is_masked(message.content_type, message.subject)
    body = bytes(message.body) if has_small_body(message) and not has_masks else None
    return shortened(format_call(message, body), MAX_CAUSE)


def body_preview(message: Message) -> str | None:
    """Return the beginning of the body, or of an opaque call's arguments; a mail is masked."""
    if message.content_type == MAIL:
        return shortened(json.dumps(masked_mail(bytes(message.body))))
    if envelope := shown_envelope(message):
        return shortened(opaque_arguments(envelope))
    return beginning(message.body)


COLUMNS: dict[str, Value] = {
    "id": lambda message: str(message.pk),
    "state": _marked_state,
    "priority": lambda message: message.priority,
    "blocked": lambda message: message.blocked,
    "age": lambda message: age(message.enqueued_at),
    "failed ago": lambda message: age(message.finished_at),
    "due": lambda message: age(message.visible_at) if message.state == State.SCHEDULED else None,
    "debounced": lambda message: is_debounced(message) or None,
    "attempts": attempts_of,
}
TEXTS: dict[str, Value] = {
    "queue": lambda message: message.queue,
    "group": lambda message: shortened(message.group_id),
    "limit key": lambda message: shortened(message.limit_key),
    "subject": _call_or_subject,
    "waits for": lambda message: message.run_wait and shortened(message.run_wait.text),
    "error": _current_cause,
    "last error": _full_cause,
    "body": body_preview,
}


def columns(names: Iterable[str]) -> list[Column]:
    """Return the columns with these headings."""
    return [Column(name, is_text=name in TEXTS) for name in names]


def row(message: Message, names: Iterable[str]) -> list[object]:
    """Return values of a message for a table; long texts are shortened."""
    return [(COLUMNS | TEXTS)[name](message) for name in names]
