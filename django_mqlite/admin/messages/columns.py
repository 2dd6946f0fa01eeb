"""The columns of the lists of messages, and the queries that read them."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from django.contrib import admin
from django.db.models import Case, Model, OuterRef, Q, QuerySet, When
from django.http import HttpRequest
from django.utils.html import format_html
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from ...conf import get_settings
from ...handlers.vocabulary import worded_lazy
from ...message import CELERY
from ...message.mail import MAIL
from ...message.task_properties import workflow_role
from ...models import Message, Queue
from ...monitoring.inspection.find import LastErrorText, heads_of
from ...monitoring.inspection.plain_states import (
    attach_batches,
    attach_filling,
    attach_stopping,
    attach_waits,
)
from ...monitoring.inspection.privacy import has_masks
from ...monitoring.inspection.shown_calls import load_envelopes, load_small_calls
from ...queue.support.states import stored_states
from ...types import State
from ...utils.formatting import attempts_of
from ..formatting import age, joined, linked, preview
from ..marks import state_mark
from ..words import shown_name
from .causes import BY_ERROR
from .content import content_of, shown_name_of
from .page import MessagePage
from .summary import call_of, phrase_of

if TYPE_CHECKING:

    class ListedMessage(Message):
        """A message with the attributes that get_page_queryset() and rows_of() add."""

        head: int | None
        queue_attempts: int
        last_error_text: str | None


class MessageColumns(MessagePage):
    """The columns of a list of messages."""

    fixed_state: str = ""
    """The state of all messages of the list, if they have the same."""

    def state_of_list(self, request: HttpRequest) -> str:
        """Return the state of the rows of the list, or "" if they may have any."""
        try:
            state, *others = stored_states(self.fixed_state or request.GET.get("state"))
        except ValueError:
            return ""
        return "" if others else state

    def get_page_queryset(self, request: HttpRequest) -> QuerySet[Message]:
        rows: QuerySet[Message] = self.get_queryset(request)
        rows = rows.defer("body", "errors", "log", "result", "lock_token")
        if has_masks():
            # The body has the values to mask in an error or a progress, but a mail may be huge.
            # ADMIN_BODY alone needs it only to recognize an opaque call.
            has_keys = get_settings().admin_masked_keys
            kinds = ~Q(content_type=MAIL) if has_keys else Q(content_type=CELERY)
            has_text = Q(state=self.fixed_state or State.LOCKED) & kinds
            rows = rows.annotate(listed_body=Case(When(has_text, then="body")))
        if self.fixed_state:
            return rows.annotate(last_error_text=LastErrorText())
        queue = Queue.objects.filter(name=OuterRef("queue"))
        return rows.annotate(queue_attempts=queue.values("max_delivery_count"))

    def rows_of(self, request: HttpRequest, ids: Sequence[Any]) -> list[Model]:
        rows: list[Any] = super().rows_of(request, ids)
        blocked = [row.pk for row in rows if row.blocked and row.state == State.ACTIVE]
        heads = heads_of(Message.objects.database, blocked) if blocked else {}
        for message in rows:
            if getattr(message, "listed_body", None) is not None:
                message.body = message.listed_body
            message.content_view = self.content_view(request, message)
            message.head = heads.get(message.pk)
        using = Message.objects.database
        readable = [row for row in rows if self.has_view_body_permission(request, row)]
        load_small_calls(using, readable)
        load_envelopes(using, readable)
        attach_waits(using, rows, shown_name_of)
        attach_batches(using, [row for row in rows if workflow_role(row.properties) == "batch"])
        attach_stopping(using, rows)
        attach_filling(using, rows)
        return rows

    @admin.display(description=worded_lazy(_("call"), _("message")))
    def call(self, message: Message) -> str:
        return call_of(message)

    @admin.display(description=_("state"))
    def listed_state(self, message: ListedMessage) -> str:
        phrase = phrase_of(message, message.max_delivery_count or message.queue_attempts)
        if message.state == State.DEAD_LETTERED:
            phrase = joined(phrase, _failure_name(message))
        elif message.head is not None:
            head = linked(f"#{message.head}", self.url("change", message.head))
            phrase = format_html("{} {}", gettext("behind"), head)
        return format_html("{} <span>{}</span>", state_mark(message), phrase)

    @admin.display(description=_("error"))
    def error(self, letter: ListedMessage) -> str:
        name, text = error_of(letter)
        text = gettext("its code is still running") if letter.stopping_call else text
        if _has_own_error(letter) and letter.dead_letter_reason not in (*BY_ERROR, name):
            name = joined(preview(content_of(letter).reason), name)
        html = '{}: <span class="mqlite-quiet">{}</span>'
        return format_html(html, name, text) if text else name

    @admin.display(description=_("attempts"))
    def attempts(self, message: Message) -> int:
        return attempts_of(message)

    @admin.display(description=_("enqueued"))
    def enqueued(self, message: Message) -> str:
        return age(message.enqueued_at)

    @admin.display(description=_("failed"))
    def died(self, message: Message) -> str:
        return age(message.finished_at)


def error_of(letter: ListedMessage) -> tuple[str, str | None]:
    """Return the class and the text of the last error, or else the reason and its description."""
    text = (not _has_own_error(letter) and letter.dead_letter_description) or letter.last_error_text
    shown = content_of(letter).error(text) if text and text != letter.dead_letter_reason else None
    return _failure_name(letter) or gettext("no recorded error"), preview(shown)


def _has_own_error(letter: Message) -> bool:
    """Return whether the last error adds to the reason, which a Reject only repeats."""
    return letter.error_class not in (None, "Reject")


def _failure_name(letter: Message) -> str | None:
    name = letter.error_class if _has_own_error(letter) else content_of(letter).reason
    return preview(shown_name(name, letter))
