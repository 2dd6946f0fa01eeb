"""The columns of the lists of messages, which depend on the state that a list is filtered by."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from django.contrib import admin
from django.contrib.admin.views.main import SEARCH_VAR
from django.db.models import Case, Model, Q, QuerySet, When
from django.http import HttpRequest
from django.utils.html import format_html
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from ... import timing
from ...conf import get_settings
from ...message.mail import MAIL
from ...models import Message
from ...monitoring.inspection.find import PARTS, LastErrorText
from ...monitoring.inspection.plain_states import NOT_DUE, WAITING, attach_waits
from ...monitoring.inspection.shown_calls import (
    format_call,
    has_small_body,
    is_call,
    load_small_calls,
)
from ...monitoring.inspection.shown_mail import format_recipients, load_envelopes
from ...timing import epoch_ms
from ...types import State
from ...utils.formatting import format_duration, short_error
from ..formatting import age, printable, shortened
from .content import content_of
from .filters import selects_runs
from .page import MessagePage
from .rows import EMPTY

if TYPE_CHECKING:

    class ListedMessage(Message):
        """A message with the attributes that get_page_queryset() and rows_of() add."""

        head: int | None
        last_error_text: str | None


COLUMNS: dict[str, Sequence[str]] = {
    "": ("listed_state", "short_subject", "listed_group", "attempts", "enqueued"),
    State.ACTIVE: ("short_subject", "listed_group", "behind", "attempts", "due"),
    State.LOCKED: ("short_subject", "worker", "held", "shown_progress", "attempts"),
    State.SCHEDULED: ("listed_state", "short_subject", "due", "last_error", "attempts"),
    State.DEFERRED: ("short_subject", "waits_for", "listed_group", "attempts", "enqueued"),
    State.COMPLETED: ("short_subject", "completed", "listed_result", "attempts"),
    State.DEAD_LETTERED: ("short_subject", "error", "listed_reason", "attempts", "died"),
}
"""The columns of a list after the number and the queue, by its state; "" for all states."""

RUN_COLUMNS = ("listed_state", "short_subject", "waits_for", "deadline", "enqueued")

ERRORS = ("last_error", "error")
CONTENT = (*ERRORS, "listed_result", "shown_progress")
"""The columns that can quote the body."""

FIELDS = {
    "listed_state": ("state", "blocked", "delivery_count", "reply_to"),
    "short_subject": ("subject", "content_type"),
    "listed_group": ("group_id",),
    "attempts": ("delivery_count",),
    "listed_reason": ("dead_letter_reason",),
    "waits_for": ("state",),
    "deadline": ("visible_at",),
    "behind": ("blocked",),
    "enqueued": ("enqueued_at",),
    "due": ("visible_at",),
    "worker": ("locked_by",),
    "held": ("locked_at", "locked_until"),
    "shown_progress": ("progress",),
    "last_error": ("error_class",),
    "completed": ("finished_at",),
    "listed_result": ("result", "content_type"),
    "error": ("error_class", "dead_letter_description"),
    "died": ("finished_at",),
}
"""The fields that a column reads, unless it is a field."""


class MessageColumns(MessagePage):
    """The columns of a list of messages."""

    fixed_state: str = ""
    """The state of all messages of the list, if they have the same."""

    def state_of_list(self, request: HttpRequest) -> str:
        """Return the state of the rows of the list, or "" if they may have any."""
        state = self.fixed_state or request.GET.get("state", "")
        state = PARTS[state].state if state in PARTS else state
        state = State.SCHEDULED if state == NOT_DUE else state
        return state if state in COLUMNS else ""

    def _columns(self, request: HttpRequest) -> Sequence[str]:
        has_runs = selects_runs(request) or request.GET.get("state") == WAITING
        return RUN_COLUMNS if has_runs else COLUMNS[self.state_of_list(request)]

    def get_list_display(self, request: HttpRequest) -> Any:
        """Return the columns for the state; a queue that the list is filtered by is not one."""
        queue = () if request.GET.get("queue") else ("queue",)
        return ("id", *queue, *self._columns(request))

    def get_page_queryset(self, request: HttpRequest) -> QuerySet[Message]:
        columns = self._columns(request)
        fields = {field for column in columns for field in FIELDS.get(column, (column,))}
        if request.GET.get(SEARCH_VAR):
            fields |= {"message_id", "correlation_id"}  # for is_visible_match()
        rows = self.get_queryset(request)
        if get_settings().admin_masked_keys and not {*columns}.isdisjoint(CONTENT):
            fields |= {"content_type"}  # the body has the values to mask, but a mail may be huge
            rows = rows.annotate(listed_body=Case(When(~Q(content_type=MAIL), then="body")))
        if get_settings().admin_body:  # that function may read any column
            rows = rows.defer(*{"body", "errors", "result", "lock_token"} - fields)
        else:
            rows = rows.only("id", "queue", *sorted(fields))
        has_error = not {*columns}.isdisjoint(ERRORS)
        return rows.annotate(last_error_text=LastErrorText()) if has_error else rows

    def rows_of(self, request: HttpRequest, ids: Sequence[Any]) -> list[Model]:
        rows: list[Any] = super().rows_of(request, ids)
        for message in rows:
            if hasattr(message, "listed_body"):
                message.body = message.listed_body or b""
            message.content_view = self.content_view(request, message)
        using = Message.objects.database
        readable = [row for row in rows if self.has_view_body_permission(request, row)]
        load_small_calls(using, readable)
        load_envelopes(using, readable)
        if {"listed_state", "waits_for"}.intersection(self._columns(request)):
            attach_waits(using, rows)
        if "behind" in self._columns(request):
            heads = Message.objects.heads_of([row.pk for row in rows if row.blocked])
            for message in rows:
                message.head = heads.get(message.pk)
        return rows

    @admin.display(description=_("state"))
    def listed_state(self, message: Message) -> str:
        return self.shown_state(message)

    @admin.display(description=_("call or subject"), empty_value=EMPTY)
    def short_subject(self, message: Message) -> str | None:
        if message.content_type == MAIL:
            recipients = content_of(message).recipients()
            return format_recipients(recipients, shortened) or shortened(message.subject)
        if not is_call(message):
            return shortened(message.subject)
        call = format_call(message, content_of(message).body() if has_small_body(message) else None)
        path = printable(message.subject or "")
        return format_html('<code class="mqlite-call" title="{}">{}</code>', path, shortened(call))

    @admin.display(description=_("group id"), empty_value=EMPTY)
    def listed_group(self, message: Message) -> str | None:
        return shortened(message.group_id)

    @admin.display(description=_("attempts"))
    def attempts(self, message: Message) -> int:
        return message.delivery_count

    @admin.display(description=_("dead-letter reason"), empty_value=EMPTY)
    def listed_reason(self, message: Message) -> str | None:
        return shortened(message.dead_letter_reason)

    @admin.display(description=_("waits for"), empty_value=EMPTY)
    def waits_for(self, message: Message) -> str | None:
        return shortened(message.run_wait.text) if message.run_wait else None

    @admin.display(description=_("deadline"), empty_value=EMPTY)
    def deadline(self, message: Message) -> str | None:
        is_timed = message.run_wait and message.state == State.SCHEDULED
        return age(message.visible_at) if is_timed else None

    @admin.display(description=_("behind"), empty_value=EMPTY)
    def behind(self, message: "ListedMessage") -> str | None:
        """Return a link to the message that this one waits for."""
        if message.head is None:
            return None
        return format_html('<a href="{}">#{}</a>', self.url("change", message.head), message.head)

    @admin.display(description=_("enqueued"))
    def enqueued(self, message: Message) -> str | None:
        return age(message.enqueued_at)

    @admin.display(description=_("due"))
    def due(self, message: Message) -> str | None:
        return age(message.visible_at)

    @admin.display(description=_("worker"), empty_value=EMPTY)
    def worker(self, message: Message) -> str | None:
        return self.linked_worker(message) if message.locked_by else None

    @admin.display(description=_("running for"))
    def held(self, message: Message) -> str:
        now = timing.now_ms()
        since = epoch_ms(message.locked_at) if message.locked_at else now
        text = format_duration(now - since)
        if message.locked_until and epoch_ms(message.locked_until) <= now:
            return gettext("%(time)s, expired") % {"time": text}
        return text

    @admin.display(description=_("completed"))
    def completed(self, message: Message) -> str | None:
        return age(message.finished_at)

    @admin.display(description=_("result"), empty_value=EMPTY)
    def listed_result(self, message: Message) -> str | None:
        if message.result is None:
            return None
        text = content_of(message).result()
        return gettext("hidden") if text is None else shortened(" ".join(text.split()))

    @admin.display(description=_("died"))
    def died(self, message: Message) -> str | None:
        return age(message.finished_at)

    @admin.display(description=_("last error"), empty_value=EMPTY)
    def last_error(self, message: "ListedMessage") -> str | None:
        """Return the last recorded error with its class."""
        text = message.last_error_text
        text = text and content_of(message).error(text)
        return shortened(short_error(message.error_class, text))

    @admin.display(description=_("error"), empty_value=EMPTY)
    def error(self, letter: "ListedMessage") -> str | None:
        """Return the last error with its class, and the description if it adds anything."""
        text, description = letter.last_error_text, letter.dead_letter_description
        if description and description in (short_error(letter.error_class, text) or ""):
            description = None
        description = description and content_of(letter).error(description)
        texts = (self.last_error(letter), shortened(description))
        return " – ".join(filter(None, texts)) or None
