"""Filters of the lists of messages: by queue, state, task, error, time, contents and so on."""

import re
from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import Any, cast

from django.contrib import admin
from django.contrib.admin.options import IncorrectLookupParameters
from django.contrib.admin.views.main import PAGE_VAR, ChangeList
from django.db.models import QuerySet
from django.http import HttpRequest
from django.utils.dateparse import parse_datetime
from django.utils.timezone import is_naive, make_aware
from django.utils.translation import gettext_lazy as _

from ... import timing
from ...models import Message
from ...monitoring.inspection.find import BLOCKED, PARTS, RETRYING
from ...monitoring.inspection.plain_states import NOT_DUE, WAITING, plain_condition
from ...monitoring.inspection.runs import ALL_RUNS, RUN_REASONS, runs_condition
from ...queue.support.task_names import of_task
from ...timing import moment
from ...types import State
from ...utils.formatting import STATES
from ..base import BaseAdmin, selects_all
from ..formatting import LazyText

CONTAINS = "contains"
"""The parameter of the filter by contents, which no query set applies."""

RELATIVE = re.compile(r"([0-9]{1,4})([mhd])")
UNITS = {"m": "minutes", "h": "hours", "d": "days"}


FILTER_LABELS: dict[str, LazyText] = {
    State.ACTIVE: STATES[State.ACTIVE],
    BLOCKED: _("blocked"),
    State.LOCKED: STATES[State.LOCKED],
    RETRYING: _("retrying"),
    NOT_DUE: STATES[State.SCHEDULED],
    WAITING: STATES[State.DEFERRED],
    State.COMPLETED: STATES[State.COMPLETED],
    State.DEAD_LETTERED: STATES[State.DEAD_LETTERED],
    State.SCHEDULED: _("due later, for any reason"),
    State.DEFERRED: _("waiting without a deadline"),
}


class QueueFilter(admin.SimpleListFilter):
    """Filter by queue; the choices come from the queues, without DISTINCT over the messages."""

    title = _("queue")
    parameter_name = "queue"

    def lookups(
        self, request: HttpRequest, model_admin: "admin.ModelAdmin[Any]"
    ) -> list[tuple[str, str]]:
        names = cast("BaseAdmin", model_admin).queue_names(request)
        return [(name, name) for name in names]

    def has_output(self) -> bool:
        return True  # even with a single queue, so that links to the list show their filter

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        return queryset.filter(queue=self.value()) if self.value() else queryset


class StateFilter(admin.SimpleListFilter):
    """Filter by state, or by a part of one."""

    title = _("state")
    parameter_name = "state"

    def lookups(
        self, request: HttpRequest, model_admin: "admin.ModelAdmin[Any]"
    ) -> list[tuple[str, LazyText]]:
        return [(str(value), label) for value, label in FILTER_LABELS.items()]

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        state = self.value() or ""
        if state in (WAITING, NOT_DUE):
            return queryset.filter(plain_condition(state))
        if state in PARTS:
            return queryset.filter(PARTS[state].condition, state=PARTS[state].state)
        return queryset.filter(state=state) if state else queryset

    @staticmethod
    def label_of(value: str) -> str:
        return str(FILTER_LABELS.get(value, value))


class TextFilter(admin.SimpleListFilter):
    """Filter by the exact text that the user types."""

    template = "admin/django_mqlite/text_filter.html"
    input_type = "text"
    column: str

    def lookups(self, request: HttpRequest, model_admin: "admin.ModelAdmin[Any]") -> list[Any]:
        return []

    def has_output(self) -> bool:
        return True

    def choices(self, changelist: ChangeList) -> Iterator[Any]:
        """Yield the context of the form, which keeps the other filters of the list."""
        excluded = (self.parameter_name, PAGE_VAR)
        yield {
            "name": self.parameter_name,
            "type": self.input_type,
            "value": self.value() or "",
            "others": [item for item in changelist.params.items() if item[0] not in excluded],
            "without": changelist.get_query_string(remove=[str(self.parameter_name)]),
        }

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        return queryset.filter(**{self.column: self.value()}) if self.value() else queryset


class GroupFilter(TextFilter):
    title = _("group")
    parameter_name = "group"
    column = "group_id"


class TaskFilter(TextFilter):
    """Filter by the path of a task. The list redirects a short name to its path."""

    title = _("task")
    parameter_name = "task"

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        path = self.value()
        return queryset.filter(of_task(path)) if path else queryset


class RunsFilter(admin.SimpleListFilter):
    title = _("workflow runs")
    parameter_name = "runs"

    def lookups(
        self, request: HttpRequest, model_admin: "admin.ModelAdmin[Any]"
    ) -> list[tuple[str, LazyText]]:
        return list(RUN_REASONS.items())

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        if (reason := self.value()) and reason not in RUN_REASONS:
            raise IncorrectLookupParameters
        return queryset.filter(runs_condition(reason)) if reason else queryset


class EventFilter(TextFilter):
    title = _("awaited event")
    parameter_name = "event"

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        event = self.value()
        return queryset.filter(runs_condition("event", event)) if event else queryset


def selects_runs(request: HttpRequest) -> bool:
    """Return whether the list has only workflow runs."""
    return bool(request.GET.get("runs") or request.GET.get("event"))


def selects_waiting_runs(request: HttpRequest) -> bool:
    """Return whether the list has only runs that the index of waiting runs finds."""
    return bool(request.GET.get("runs", "") not in ("", ALL_RUNS) or request.GET.get("event"))


class ReasonFilter(TextFilter):
    title = _("reason")
    parameter_name = "reason"
    column = "dead_letter_reason"


class ErrorClassFilter(TextFilter):
    title = _("error class")
    parameter_name = "error_class"
    column = "error_class"


def read_time(text: str | None) -> datetime | None:
    """Return the time of a filter: a local time, or 15m, 24h and 7d ago. ValueError for others."""
    if not text:
        return None
    if match := RELATIVE.fullmatch(text):
        ago = timedelta(**{UNITS[match[2]]: int(match[1])})
        return moment(max(0, timing.now_ms() - ago // timedelta(milliseconds=1)))
    at = parse_datetime(text)
    if at is None:
        raise ValueError(f"invalid time {text!r}")
    try:
        return make_aware(at) if is_naive(at) else at
    except OverflowError as error:
        raise ValueError(f"invalid time {text!r}") from error


class TimeFilter(TextFilter):
    """Filter by a time that the user chooses.

    The time of enqueueing is looked up by sequence number, so messages that were enqueued while the
    clock was set back may fall on the wrong side.
    """

    input_type = "datetime-local"
    presets: tuple[tuple[str, LazyText], ...] = ()

    def time(self) -> datetime | None:
        """Return the time, or None if the filter is not set."""
        try:
            return read_time(self.value())
        except ValueError as error:
            raise IncorrectLookupParameters from error

    def choices(self, changelist: ChangeList) -> Iterator[Any]:
        for context in super().choices(changelist):
            name = str(self.parameter_name)
            yield context | {
                "presets": [
                    (label, changelist.get_query_string({name: value}, [PAGE_VAR]))
                    for value, label in self.presets
                ]
            }


PRESETS = (
    ("1h", _("the last hour")),
    ("24h", _("the last 24 hours")),
    ("7d", _("the last 7 days")),
)


class EnqueuedSinceFilter(TimeFilter):
    title = _("enqueued since")
    parameter_name = "since"
    presets = PRESETS

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        first, _end = Message.objects.ids_enqueued(self.time(), None)
        return queryset.filter(pk__gte=first) if self.value() else queryset


class EnqueuedUntilFilter(TimeFilter):
    title = _("enqueued until")
    parameter_name = "until"

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        _first, end = Message.objects.ids_enqueued(None, self.time())
        return queryset.filter(pk__lt=end) if self.value() else queryset


class DiedSinceFilter(TimeFilter):
    title = _("died since")
    parameter_name = "since"
    presets = PRESETS

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        at = self.time()
        return queryset.filter(finished_at__gte=at) if at else queryset


class DiedUntilFilter(TimeFilter):
    title = _("died until")
    parameter_name = "until"

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        at = self.time()
        return queryset.filter(finished_at__lt=at) if at else queryset


class WorkerFilter(TextFilter):
    """Filter by the worker that has a message under a lease."""

    title = _("worker")
    parameter_name = "worker"

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        worker = self.value()
        return queryset.filter(state=State.LOCKED, locked_by=worker) if worker else queryset


class ContentsFilter(TextFilter):
    """Filter by a text in the body or the errors; only find() can apply it."""

    title = _("text in body or errors")
    parameter_name = CONTAINS

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        """Return no rows for an action on all that match, which would ignore this filter."""
        return queryset.none() if self.value() and selects_all(request) else queryset
