"""Admin of dead letters: the list, below a row for each of the most frequent errors."""

from collections.abc import Iterator
from typing import Any

from django.contrib.admin.views.main import SEARCH_VAR, ChangeList
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.urls import reverse
from django.utils.translation import gettext, ngettext
from django.utils.translation import gettext_lazy as _

from ..handlers.vocabulary import worded, worded_lazy
from ..models import DeadLetter, Message
from ..operations.dead_letters import MAX_COUNTED
from ..types import ErrorCount, State
from ..utils.validation import clamped
from .formatting import grouped, linked
from .messages.actions import REDRIVE
from .messages.columns import error_of
from .messages.filters import (
    NO_VALUE,
    DiedSinceFilter,
    DiedUntilFilter,
    ErrorClassFilter,
    GroupFilter,
    QueueFilter,
    ReasonFilter,
    TaskFilter,
)
from .messages.model_admin import BaseMessageAdmin
from .messages.tabs import may_count

SHOWN_ERRORS = 8
"""The most classes of errors above the list."""


class DeadLetterAdmin(BaseMessageAdmin):
    """Dead letters, the most recent first."""

    fixed_state = State.DEAD_LETTERED
    list_display = ("call", "error", "queue", "attempts", "died", "id")
    search_help_text = worded_lazy(
        _("Task name, error class, id"), _("Subject, task name, error class, id")
    )
    list_filter = (
        QueueFilter, TaskFilter, ErrorClassFilter, ReasonFilter, DiedSinceFilter, DiedUntilFilter,
        GroupFilter,
    )  # fmt: skip
    filters_of_query_set = ("task", "reason", "error_class", "since", "until")
    ordering = ("-finished_at", "-id")

    def changelist_view(
        self, request: HttpRequest, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        """Show the list. A search that finds only a class of errors leads to its filter."""
        response = super().changelist_view(request, extra_context)
        changelist = getattr(response, "context_data", {}).get("cl")
        term = request.GET.get(SEARCH_VAR, "").strip()
        if (
            term.isidentifier()
            and changelist is not None
            and not changelist.result_list
            and self.viewable(request, self.get_queryset(request).filter(error_class=term)).exists()
        ):
            query = {ErrorClassFilter.parameter_name: term}
            return redirect(request.path + changelist.get_query_string(query | {SEARCH_VAR: None}))
        return response

    def list_context(self, request: HttpRequest, changelist: ChangeList) -> dict[str, Any]:
        """Add the most frequent errors, and put the total on the buttons, if they are known."""
        context = super().list_context(request, changelist)
        if not (changelist.result_list and may_count(self, request)):
            return context
        counts = DeadLetter.objects.count_by_error(request.GET.get("queue"), limit=MAX_COUNTED)
        total, buttons = sum(count.dead_letters for count in counts), context["actions_for_all"]
        more = "+" * (total >= MAX_COUNTED)
        for action in buttons:
            words = {"action": action.label, "count": grouped(total) + more}
            buttons[action] = gettext("%(action)s all %(count)s") % words
        return context | {
            "groups": list(self._groups(request, changelist, counts[:SHOWN_ERRORS], more)),
            "counted": worded(_("Tasks"), _("Messages")),
            "may_redrive": REDRIVE.name in self.get_actions(request),
        }

    def _groups(
        self, request: HttpRequest, changelist: ChangeList, counts: list[ErrorCount], more: str
    ) -> Iterator[dict[str, Any]]:
        """Yield each error with its latest dead letter, and the URL of exactly those it counts."""
        latest = {}
        for error_class, reason, count in counts:
            query = {"error_class": error_class or NO_VALUE}
            letters = changelist.queryset.filter(error_class=error_class)
            if not error_class:
                query["reason"] = reason or NO_VALUE
                letters = letters.filter(dead_letter_reason=reason)
            latest[letters.values_list("pk", flat=True).first()] = query, count
        rows: list[Any] = self.rows_of(request, list(latest))
        for letter in rows:
            query, count = latest[letter.pk]
            button = worded(
                ngettext("Retry %(count)s task", "Retry %(count)s tasks", count),
                ngettext("Redrive %(count)s message", "Redrive %(count)s messages", count),
            )
            yield {
                "count": grouped(count) + more,
                "button": button % {"count": grouped(count) + more},
                "url": changelist.get_query_string(query),
                "error": error_of(letter),
                "call": linked(self.call(letter), self.url("change", letter.pk)),
                "age": self.died(letter),
            }

    def history_view(
        self, request: HttpRequest, object_id: str, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        """Redirect to the message's history, because actions are logged for the message."""
        view = "admin:django_mqlite_message_history"
        return redirect(reverse(view, args=[object_id], current_app=self.admin_site.name))

    def render_gone(self, request: HttpRequest, number: int) -> HttpResponse:
        """Redirect to the message's page if it is not a dead letter and the user may view it."""
        if messages := self.admin_of(Message):
            message = messages.get_object(request, str(clamped(number)))
            if message is not None and messages.has_view_permission(request, message):
                return redirect(messages.url("change", number))
        return super().render_gone(request, number)

    def may_view_every_row(self, request: HttpRequest) -> bool:
        """Return whether the user may view every message, because a number may be of any state."""
        messages = self.admin_of(Message)
        return (
            super().may_view_every_row(request)
            and messages is not None
            and messages.may_view_every_row(request)
        )
