"""The stored fields on a message's page. message/shown_fields.py lists them."""

import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from django.contrib import admin
from django.contrib.admin.views.main import SEARCH_VAR
from django.db.models import TextField
from django.http import HttpRequest
from django.template.defaultfilters import filesizeformat
from django.utils.html import format_html
from django.utils.http import urlencode
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from ... import timing
from ...fields import EpochMillisecondsField
from ...handlers.vocabulary import worded_lazy
from ...message import CELERY
from ...message.shown_fields import View, shown_fields
from ...models import Message, Queue
from ...monitoring.inspection.shown_calls import is_call
from ...task_facts import is_task
from ...timing import epoch_ms
from ...types import State
from ...utils.formatting import (
    TASK_TYPES,
    attempts_of,
    debounce_limit,
    format_duration,
    format_time,
    is_debounced,
)
from ..base import BaseAdmin
from ..formatting import (
    displayable,
    linked,
    preformatted,
    time_with_age,
)
from ..words import shown_name
from .content import content_of

TEXT_ROWS = ("subject", "content_type")

UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")

ROWS = {
    "group_id": "shown_group",
    "debounce_until": "latest_due",
    "delivery_count": "deliveries",
    "locked_by": "lease",
    "dead_letter_description": "shown_description",
}
"""The methods that show a field and are not named `shown_` and the field."""


class MessageRows(BaseAdmin):
    """The rows of a message's page. A field without a method here is shown as it is stored."""

    def get_readonly_fields(self, request: HttpRequest, obj: Message | None = None) -> list[str]:
        rows = map(self._row_of, shown_fields(View.PAGE))
        return [*rows, *super().get_readonly_fields(request, obj)]

    def get_fieldsets(self, request: HttpRequest, obj: Message | None = None) -> Any:
        """Return the rows that have a value."""
        names = [name for name in shown_fields(View.PAGE) if obj is None or _has_value(obj, name)]
        return [(None, {"fields": list(map(self._row_of, names))})]

    def _row_of(self, name: str) -> str:
        """Return the name of the method that shows a field, or else the field's own name."""
        method = ROWS.get(name, f"shown_{name}")
        return method if hasattr(self, method) else name

    def linked(self, text: str | None, **filters: str) -> str:
        """Return the text as a link to the list of messages with these filters."""
        return linked(displayable(text or ""), f"{self.url('changelist')}?{urlencode(filters)}")

    def _linked_key(self, message: Message, key: str | None, **filters: str) -> str:
        is_shown = content_of(message).may_show(key or "")
        return self.linked(key, **filters) if is_shown else gettext("hidden")

    @admin.display(description=_("group id"))
    def shown_group(self, message: Message) -> str:
        group = message.group_id or ""
        return self._linked_key(message, group, queue=message.queue, group=group)

    @admin.display(description=worded_lazy(_("result id"), _("message id")))
    def shown_message_id(self, message: Message) -> str:
        """Return the id. That of a task is random, unless the caller has chosen it."""
        id, properties = message.message_id or "", message.properties
        is_random = is_task(message) and "first_queue" not in str(properties)
        return displayable(id) if is_random else content_of(message).key(id)

    @admin.display(description=_("unique key"))
    def shown_unique_key(self, message: Message) -> str:
        return _unless_masked(message, message.unique_key)

    @admin.display(description=_("limit key"))
    def shown_limit_key(self, message: Message) -> str:
        return _unless_masked(message, message.limit_key)

    @admin.display(description=Message._meta.get_field("reply_to").verbose_name)
    def shown_reply_to(self, message: Message) -> str:
        """Return the address. That of a task is the package's own."""
        text = message.reply_to or ""
        return displayable(text) if is_call(message) else content_of(message).key(text)

    @admin.display(description=_("debounced at most until"))
    def latest_due(self, message: Message) -> str:
        until = debounce_limit(message)
        return time_with_age(until) if until else gettext("unlimited")

    @admin.display(description=_("correlation id"))
    def shown_correlation_id(self, message: Message) -> str:
        """Return the id. That of a Celery task is its result id, which is usually random."""
        id = message.correlation_id or ""
        if message.content_type == CELERY and UUID.fullmatch(id):
            return self.linked(id, **{SEARCH_VAR: id})
        return self._linked_key(message, id, correlation_id=id)

    @admin.display(description=_("body"))
    def shown_body(self, message: Message) -> str:
        text = content_of(message).body()
        if text is None:
            return gettext("Hidden: you may not view arguments, results and errors.")
        return format_html(
            '<div>{}<p><a href="{}" download>{}</a></p></div>',
            preformatted(text),
            self.url("body", message.pk),
            gettext("Download the body (%(size)s)") % {"size": filesizeformat(len(message.body))},
        )

    @admin.display(description=_("properties"))
    def shown_properties(self, message: Message) -> str:
        return preformatted(content_of(message).properties())

    @admin.display(description=_("reason"))
    def shown_dead_letter_reason(self, message: Message) -> str:
        return shown_name(content_of(message).reason, message)

    @admin.display(description=_("description"))
    def shown_description(self, message: Message) -> str:
        text = content_of(message).error(message.dead_letter_description or "")
        return gettext("hidden") if text is None else displayable(text)

    @admin.display(description=_("attempts used"))
    def deliveries(self, message: Message) -> str:
        if message.content_type == CELERY:  # its max_retries applies, not the queue's limit
            return str(attempts_of(message) + _celery_retries(message))
        limit = max_attempts(message)
        return gettext("%(count)s of %(limit)s") % {"count": message.delivery_count, "limit": limit}

    @admin.display(description=_("worker"))
    def lease(self, message: Message) -> str:
        now = timing.now_ms()
        until = epoch_ms(message.locked_until) if message.locked_until else now
        since = epoch_ms(message.locked_at) if message.locked_at else now
        facts = {"until": format_time(until, now=now), "held": format_duration(now - since)}
        text = (
            gettext("until %(until)s, held for %(held)s")
            if until > now
            else gettext("expired at %(until)s, waiting for the reaper")
        )
        if message.content_type in TASK_TYPES:  # the explanation above reports a late worker
            text = gettext("for %(held)s")
        return format_html("{}, {}", self.linked_worker(message), text % facts)

    def linked_worker(self, message: Message) -> str:
        """Return the worker as a link to the messages that it has under a lease."""
        if not message.locked_by:
            return gettext("unnamed worker")
        return self.linked(message.locked_by, state=State.LOCKED, worker=message.locked_by)

    @admin.display(description=_("progress"), empty_value="–")
    def shown_progress(self, message: Message) -> str | None:
        text = content_of(message).progress()
        return displayable(text) if text else None


def _unless_masked(message: Message, key: str | None) -> str:
    """Hide a key with any mask, as the page of its queue does."""
    return content_of(message).key(key) if content_of(message).is_unmasked else gettext("hidden")


def max_attempts(message: Message) -> int:
    """Return the message's own limit, or else its queue's."""
    limits = Queue.objects.filter(name=message.queue).values_list("max_delivery_count", flat=True)
    return message.max_delivery_count or limits.first() or 0


def _celery_retries(message: Message) -> int:
    """Return the earlier attempts of a Celery task, each of which was a message of its own."""
    with suppress(ArithmeticError, LookupError, RecursionError, TypeError, ValueError):
        return int(message.data["headers"]["retries"])
    return 0


def _time_row(field: EpochMillisecondsField) -> Callable[..., str]:
    @admin.display(description=field.verbose_name)
    def shown_time(model_admin: MessageRows, message: Message) -> str:
        return time_with_age(getattr(message, field.name))

    return shown_time


def _text_row(field: TextField[Any, Any]) -> Callable[..., str]:
    @admin.display(description=field.verbose_name)
    def shown_text(model_admin: MessageRows, message: Message) -> str:
        return displayable(getattr(message, field.name) or "")

    return shown_text


# Every time is shown with its age, and every text with its bidirectional controls escaped.
for _field in Message._meta.get_fields():
    if isinstance(_field, EpochMillisecondsField):
        setattr(MessageRows, f"shown_{_field.name}", _time_row(_field))
    elif isinstance(_field, TextField) and _field.name in TEXT_ROWS:
        setattr(MessageRows, f"shown_{_field.name}", _text_row(_field))


def _has_value(message: Message, name: str) -> bool:
    match name:
        case "body" | "delivery_count":
            return True
        case "cost":
            return message.cost != 1
        case "debounce_until":
            return is_debounced(message)
        case "locked_by":  # a completed message keeps its worker, but has no lease
            return bool(message.lock_token)
    return bool(getattr(message, name))
