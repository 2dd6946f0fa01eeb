"""Admin of dead letters: the list, with actions on a selection or on all that match."""

from typing import Any

from django.contrib.admin.views.main import PAGE_VAR, SEARCH_VAR
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.urls import reverse
from django.utils.http import urlencode
from django.utils.translation import gettext

from ..exceptions import QueueNotFound
from ..models import DeadLetter, Message
from ..types import State
from ..utils.validation import clamped
from .formatting import shortened
from .messages.filters import (
    DiedSinceFilter,
    DiedUntilFilter,
    ErrorClassFilter,
    GroupFilter,
    QueueFilter,
    ReasonFilter,
    TaskFilter,
)
from .messages.model_admin import BaseMessageAdmin

SHOWN_ERRORS = 8
"""The most classes of errors above the list."""


class DeadLetterAdmin(BaseMessageAdmin):
    """Dead letters, the most recent first."""

    fixed_state = State.DEAD_LETTERED
    list_filter = (
        QueueFilter, TaskFilter, ErrorClassFilter, ReasonFilter, DiedSinceFilter, DiedUntilFilter,
        GroupFilter,
    )  # fmt: skip
    filters_of_query_set = ("task", "reason", "error_class", "since", "until")
    ordering = ("-finished_at", "-id")

    def changelist_view(
        self, request: HttpRequest, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        """Show the list, with the number of dead letters for each class of errors.

        A search for the name of such a class, which finds nothing else, leads to its filter.
        """
        context = {"error_counts": self._error_counts(request)}
        response = super().changelist_view(request, {**context, **(extra_context or {})})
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

    def _error_counts(self, request: HttpRequest) -> list[tuple[str, str, int]]:
        """Return label, URL and count of the dead letters with each class of errors.

        There are none if the list has other filters than the queue, which the counts would ignore,
        or if the user may not view every dead letter.
        """
        filters = {name for name, value in request.GET.items() if value} - {"queue", PAGE_VAR}
        if filters or self.hides_rows(request):
            return []
        queue = request.GET.get("queue") or None
        try:
            counts = DeadLetter.objects.count_by_error(queue, limit=SHOWN_ERRORS)
        except (QueueNotFound, ValueError):
            return []
        kept = {"queue": queue} if queue else {}
        rows = []
        for count in counts:
            label = count.error_class or count.reason or gettext("no recorded error")
            name = ErrorClassFilter.parameter_name if count.error_class else "reason"
            query = urlencode({**kept, name: count.error_class or count.reason or ""})
            rows.append((shortened(label) or label, f"?{query}", count.dead_letters))
        return rows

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
