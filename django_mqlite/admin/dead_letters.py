"""Admin of dead letters: the list, below a row for each of the most frequent causes."""

from collections.abc import Iterable, Iterator
from typing import Any

from django.contrib.admin.views.main import SEARCH_VAR, ChangeList
from django.db.models import Case, Max, Q, QuerySet, Value, When
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.urls import reverse
from django.utils.translation import gettext, ngettext
from django.utils.translation import gettext_lazy as _

from ..extensions.app_hooks import workflow_hooks
from ..handlers.vocabulary import worded, worded_lazy
from ..message.task_properties import has_workflow_role
from ..models import Message
from ..operations.causes import DISCARDED, Cause, Group
from ..operations.dead_letters import MAX_COUNTED
from ..types import State
from ..utils.validation import clamped
from .formatting import grouped, linked
from .messages.actions import REDRIVE, REOPEN, Action
from .messages.bulk_actions import names_a_reason
from .messages.causes import (
    CAUSE,
    CauseFilter,
    counted_causes,
    failure_names,
    task_name,
    with_cause,
    with_keys,
)
from .messages.columns import error_of
from .messages.filters import (
    CONTAINS,
    DiedSinceFilter,
    DiedUntilFilter,
    ErrorClassFilter,
    GroupFilter,
    QueueFilter,
    ReasonFilter,
    TaskFilter,
)
from .messages.model_admin import BaseMessageAdmin
from .messages.offers import can_reopen_any
from .messages.tabs import may_count
from .words import TITLES, stored_names

SHOWN_GROUPS, MAX_GROUPS = 8, 100
"""The most groups above the list, without and with the folded ones. A group has one cause."""

SAMPLE = 50
"""The newest dead letters of a group that decide on its button, if they belong to workflows."""


class DeadLetterAdmin(BaseMessageAdmin):
    """Dead letters, the most recent first."""

    fixed_state = State.DEAD_LETTERED
    list_display = ("call", "error", "queue", "attempts", "died", "id")
    search_help_text = worded_lazy(
        _("Task name, error class, reason, id"), _("Subject, task name, error class, reason, id")
    )
    list_filter = (
        QueueFilter, TaskFilter, ErrorClassFilter, ReasonFilter, DiedSinceFilter, DiedUntilFilter,
        GroupFilter, CauseFilter,
    )  # fmt: skip
    filters_of_query_set = ("task", "reason", "error_class", "since", "until", CAUSE)
    ordering = ("-finished_at", "-id")

    def changelist_view(
        self, request: HttpRequest, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        """Show the list. A search that finds only a cause of failure leads to its filter."""
        response = super().changelist_view(request, extra_context)
        changelist = getattr(response, "context_data", {}).get("cl")
        term = request.GET.get(SEARCH_VAR, "").strip()
        if not term or changelist is None or changelist.result_list or changelist.error:
            return response
        if parameter := self._filter_for(request, term):
            query = changelist.get_query_string({parameter: term, SEARCH_VAR: None})
            return redirect(request.path + query)
        return response

    def _filter_for(self, request: HttpRequest, term: str) -> str | None:
        """Return the parameter of the filter that finds this error class or reason, if any."""
        names = stored_names(term)
        matches = {
            "error_class": Q(error_class__in=names),
            "reason": Q(dead_letter_reason__in=names),
        }
        if self._sees_contents(request):  # the reason of Celery's Reject is the text of its error
            matches[CONTAINS] = Q(dead_letter_reason="Rejected", dead_letter_description=term)
        parameter = Case(*(When(match, then=Value(name)) for name, match in matches.items()))
        letters = (
            self.get_queryset(request).alias(found_by=parameter).filter(found_by__isnull=False)
        )
        return self.viewable(request, letters).values_list(parameter, flat=True).first()

    def list_context(self, request: HttpRequest, changelist: ChangeList) -> dict[str, Any]:
        """Add the largest groups, and put the totals on the buttons, if they are known."""
        context = super().list_context(request, changelist)
        if CAUSE in request.GET and changelist.result_list:
            context["all_groups_url"] = changelist.get_query_string({CAUSE: None})
        if not (changelist.result_list and may_count(self, request, CAUSE, "task")):
            return context
        groups, is_partial = counted_causes(request)
        rows = list(self._groups(request, changelist, groups[:MAX_GROUPS], "+" * is_partial))
        return context | {
            "actions_for_all": dict(_counted_buttons(request, context["actions_for_all"])),
            "groups": rows[:SHOWN_GROUPS],
            "folded_groups": rows[SHOWN_GROUPS:],
            "omitted": " ".join(_omissions(groups[MAX_GROUPS:], is_partial=is_partial)),
            "counted": TITLES[Message],
            "may_redrive": REDRIVE.name in self.get_actions(request),
        }

    def _groups(
        self, request: HttpRequest, changelist: ChangeList, groups: list[Group], more: str
    ) -> Iterator[dict[str, Any]]:
        """Yield each cause with its latest dead letter, and the URL of exactly those it counts."""
        latest = _by_latest(changelist.queryset, groups)
        rows: list[Any] = self.rows_of(request, list(latest))
        keys = {group.cause: key for key, group in with_keys(groups)}
        for letter in rows:
            cause, count, _at = latest[letter.pk]
            button = worded(
                ngettext("Retry %(count)s task", "Retry %(count)s tasks", count + bool(more)),
                ngettext(
                    "Redrive %(count)s message", "Redrive %(count)s messages", count + bool(more)
                ),
            )
            yield {
                "id": letter.pk,
                "count": grouped(count) + more,
                "button": button % {"count": grouped(count) + more},
                "action": _action_for(changelist.queryset, cause, letter),
                "is_discarded": cause.reason == DISCARDED,
                "url": changelist.get_query_string({CAUSE: keys[cause]}),
                "task": task_name(cause),
                "names": failure_names(cause, letter),
                "text": None if cause.description else error_of(letter)[1],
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


def _has_ended(cause: Cause) -> bool:
    """Return whether the dead letters are cancelled or timed-out runs, which a retry skips."""
    return cause.reason == cause.error_class and cause.reason in ("Cancelled", "WaitTimeout")


def _action_for(letters: QuerySet[Message], cause: Cause, example: Message) -> str | None:
    """Return the name of the action that can start the dead letters of a group again."""
    if _has_ended(cause):
        return None
    if not has_workflow_role(example):
        return REDRIVE.name
    ids = list(letters.filter(with_cause(cause)).values_list("pk", flat=True)[:SAMPLE])
    if workflow_hooks().can_redrive_any(letters.db, ids):
        return REDRIVE.name
    return REOPEN.name if cause.reason == "StepFailed" and can_reopen_any(ids) else None


def _by_latest(letters: QuerySet[Message], groups: list[Group]) -> dict[int, Group]:
    """Return the groups by the id of their latest dead letter, with one query."""
    ids = {
        f"id_{number}": Max("pk", filter=Q(finished_at=group.latest_ms) & with_cause(group.cause))
        for number, group in enumerate(groups)
    }
    times = [group.latest_ms for group in groups]
    is_latest = Q(finished_at__in=times) | (Q(finished_at=None) if 0 in times else Q())
    latest = letters.filter(is_latest).aggregate(**ids)
    return {latest[name]: group for name, group in zip(ids, groups, strict=True)}


def _counted_buttons(
    request: HttpRequest, actions: Iterable[Action]
) -> Iterator[tuple[Action, str]]:
    """Yield each action that would change dead letters, with their number in its label."""
    groups, is_partial = counted_causes(request)
    for action in actions:
        if action is REOPEN:  # the groups do not show which runs it would skip
            if is_partial or any(group.cause.reason == "StepFailed" for group in groups):
                yield action, str(action.label_for_all)
            continue
        spares = action.name == REDRIVE.name and not names_a_reason(request)
        fit = [g for g in groups if not (action.name == REDRIVE.name and _has_ended(g.cause))]
        total = sum(g.size for g in fit if not (spares and g.cause.reason == DISCARDED))
        if total > 1:
            words = {"action": action.label, "count": grouped(total) + "+" * is_partial}
            yield action, gettext("%(action)s all %(count)s") % words
        elif total or is_partial:
            yield action, str(action.label_for_all)


def _omissions(others: list[Group], *, is_partial: bool) -> Iterator[str]:
    """Yield a sentence for each way in which the groups leave out dead letters."""
    if others:
        text = ngettext(
            "%(count)s more group is not shown. Filter by task, or search for a reason.",
            "%(count)s more groups are not shown. Filter by task, or search for a reason.",
            len(others),
        )
        yield text % {"count": grouped(len(others))}
    if is_partial:
        yield gettext("Only the newest %(count)s are grouped.") % {"count": grouped(MAX_COUNTED)}
