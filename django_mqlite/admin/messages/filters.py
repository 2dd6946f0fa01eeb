"""Filters of the lists of messages: by queue, state, task, error, time, contents and so on."""

from collections.abc import Iterator
from datetime import datetime
from typing import Any

from django.contrib import admin
from django.contrib.admin.views.main import ChangeList
from django.db.models import Q, QuerySet
from django.http import HttpRequest
from django.utils.translation import gettext_lazy as _

from ... import timing
from ...extensions.app_hooks import workflow_hooks
from ...models import Message, Queue, Task
from ...monitoring.inspection.find import ids_enqueued
from ...monitoring.inspection.plain_states import ALL_RUNS, RUN_REASONS
from ...monitoring.inspection.privacy import sensitive_tasks
from ...monitoring.statistics.task_stats import defined_tasks
from ...operations.reschedule import read_run_after
from ...queue.selection.arguments import with_argument_texts
from ...queue.selection.texts import check_search_length
from ...queue.support.task_names import of_task
from ...tenants.conditions import has_properties
from ...tenants.name_field import in_any_tenant
from ...tenants.schemas import SCHEMA
from ...timing import moment
from ...types import State
from ..base import BaseAdmin, selects_all
from ..changelist import FIELD, NOT_VALID, InvalidFilter
from ..formatting import LazyText, displayable
from ..words import stored_names
from .action_forms import NOT_A_TIME

CONTAINS = "contains"
"""The parameter of the filter by contents, which no query set applies."""


NO_VALUE = "-"
"""The value of a filter for the dead letters that have no error class, or no reason."""


class TextFilter(admin.SimpleListFilter):
    """A field of the search form: a select if it has lookups, or else an exact text."""

    template = FIELD
    input_type = "text"
    example: LazyText = ""
    column: str
    any_label: LazyText = _("All")
    is_prominent = False
    """True if the filter is not among "More filters"."""
    is_private = False
    """True if its value can derive from arguments, so that it needs `view_body`."""
    is_name = False
    """True if it selects by a stored name, which may begin or end with a space."""

    @classmethod
    def trimmed(cls, model_admin: BaseAdmin, request: HttpRequest, text: str) -> str:
        """Remove the spaces around a pasted text, unless they are part of a stored name."""
        if cls.is_name and text != text.strip():
            exact = cls(request, {str(cls.parameter_name): [text]}, model_admin.model, model_admin)
            if exact.queryset(request, model_admin.get_queryset(request)).exists():
                return text
        return text.strip()

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[Any]:
        return []

    def has_output(self) -> bool:
        return True

    def choices(self, changelist: ChangeList) -> Iterator[Any]:
        """Yield the options, including a value that only the URL has."""
        options, value = dict(self.lookup_choices), self.value()
        if options and value:
            options.setdefault(value, displayable(value))
        yield from options.items()

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        return queryset.filter(**{self.column: self.value()}) if self.value() else queryset

    def invalid(self, text: LazyText = NOT_VALID) -> InvalidFilter:
        """Return the error that the list shows instead of its rows."""
        return InvalidFilter(text, self.parameter_name, self.title or "")


class WithheldFilter(TextFilter):
    """Stands in for a filter that a link has, but that the user may not use."""

    input_type = "hidden"
    is_prominent = True

    @classmethod
    def replacing(cls, kind: type[TextFilter]) -> type:
        names = {"title": kind.title, "parameter_name": kind.parameter_name}
        return type(cls.__name__, (cls,), names)

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        raise self.invalid(_("You may not use this filter, because it can reveal hidden data."))


class QueueFilter(TextFilter):
    """Filter by queue; the choices come from the queues, without DISTINCT over the messages."""

    title, any_label = _("queue"), _("All queues")
    parameter_name = column = "queue"
    is_prominent = True

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[Any]:
        return [(name, name) for name in model_admin.queue_names(request)]


class StateFilter(TextFilter):
    """Filter by state, or by a part of one. The tabs choose it."""

    title = _("state")
    parameter_name = column = "state"
    input_type = "hidden"
    is_prominent = True

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        try:
            return super().queryset(request, queryset)
        except ValueError as error:
            raise self.invalid() from error


class NameFilter(TextFilter):
    """Filter by a name of any tenant: a project's middleware may make the operator one."""

    is_private = is_name = True

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        name = self.value()
        return queryset.filter(in_any_tenant(self.column, name)) if name else queryset


class GroupFilter(NameFilter):
    title = _("group")
    parameter_name = "group"
    column = "group_id"


class CorrelationFilter(TextFilter):
    title = _("correlation id")
    parameter_name = column = "correlation_id"
    is_private = is_name = True


class LimitKeyFilter(NameFilter):
    title = _("limit key")
    parameter_name = column = "limit_key"


class TenantFilter(TextFilter):
    title, parameter_name = _("tenant"), "tenant"
    is_prominent = True

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        schema = self.value()
        return queryset.filter(*has_properties("properties", {SCHEMA: schema} if schema else {}))


class ArgumentFilter(TextFilter):
    title = _("argument (name=value)")
    parameter_name = "argument"
    is_private = True

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        if not (text := self.value()):
            return queryset
        name, equals, value = map(str.strip, text.partition("="))
        try:
            if not equals:
                raise ValueError(_("Write an argument as name=value."))
            marks = sensitive_tasks(queryset.db)  # first, because it imports the calls' tasks
            matches = with_argument_texts({name: value}, request.GET.get("task"))
            secret = [path for path, names in marks.items() if {name, "kwargs"} & names]
            return queryset.filter(matches).exclude(subject__in=secret)
        except (TypeError, ValueError) as error:
            raise self.invalid(str(error)) from error


class TaskFilter(TextFilter):
    """Filter by the path of a task. The list redirects a short name to its path."""

    title, any_label = _("task"), _("All tasks")
    parameter_name = "task"
    is_prominent = is_name = True

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[Any]:
        """Offer the tasks of the code, unless the project may hide some of them from the user."""
        tasks = model_admin.admin_of(Task)
        admins = (model_admin, tasks, model_admin.admin_of(Queue))
        if not (tasks and tasks.has_view_permission(request)):
            return []
        if any(isinstance(other, BaseAdmin) and other.hides_rows(request) for other in admins):
            return []
        return [(path, displayable(path)) for path in sorted(defined_tasks())]

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        path = self.value()
        return queryset.filter(of_task(path)) if path else queryset


class RunsFilter(TextFilter):
    title = _("workflow runs")
    parameter_name = "runs"
    input_type = "hidden"
    is_prominent = True

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        if (reason := self.value()) and reason not in RUN_REASONS:
            raise self.invalid()
        return queryset.filter(workflow_hooks().runs_condition(reason)) if reason else queryset


class EventFilter(TextFilter):
    title = _("awaited event")
    parameter_name = "event"
    is_private = is_name = True

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        event = self.value()
        return (
            queryset.filter(workflow_hooks().runs_condition("event", event)) if event else queryset
        )


def selects_runs(request: HttpRequest) -> bool:
    """Return whether the list has only workflow runs."""
    return bool(request.GET.get("runs") or request.GET.get("event"))


def selects_waiting_runs(request: HttpRequest) -> bool:
    """Return whether the list has only runs that the index of waiting runs finds."""
    return bool(request.GET.get("runs", "") not in ("", ALL_RUNS) or request.GET.get("event"))


class ErrorFilter(TextFilter):
    """Filter by a reason or an error class, as it is stored or as a task shows it."""

    is_name = True

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        if self.value() == NO_VALUE:
            return queryset.filter(
                Q((f"{self.column}__in", [NO_VALUE, ""])) | Q((self.column, None))
            )
        text = self.value()
        return queryset.filter(Q((f"{self.column}__in", stored_names(text)))) if text else queryset


class ReasonFilter(ErrorFilter):
    title = _("reason")
    parameter_name = "reason"
    column = "dead_letter_reason"


class ErrorClassFilter(ErrorFilter):
    title = _("error class")
    parameter_name = "error_class"
    column = "error_class"


def read_time(text: str | None) -> datetime | None:
    """Return the time of a filter: a time, or a duration with a unit. Raises ValueError."""
    if not text:
        return None
    if not text.strip("0123456789.,"):  # it may be meant as a year, and would select everything
        raise ValueError(text)
    at = read_run_after(text)
    return at if isinstance(at, datetime) else moment(max(1, timing.now_ms() - int(at * 1000)))


class TimeFilter(TextFilter):
    """Filter by a time that the user chooses.

    The time of enqueueing is looked up by sequence number, so messages that were enqueued while the
    clock was set back may fall on the wrong side.
    """

    example = _("2h, or 2030-01-31 09:00")

    def time(self) -> datetime | None:
        """Return the time, or None if the filter is not set."""
        try:
            return read_time(self.value())
        except ValueError as error:
            raise self.invalid(NOT_A_TIME) from error


PRESETS = (("1h", _("Last hour")), ("24h", _("Last day")), ("7d", _("Last week")))


class EnqueuedSinceFilter(TimeFilter):
    title = _("enqueued since")
    parameter_name = "since"
    presets = PRESETS

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        first, _end = ids_enqueued(Message.objects.database, self.time(), None)
        return queryset.filter(pk__gte=first) if self.value() else queryset


class EnqueuedUntilFilter(TimeFilter):
    title = _("enqueued until")
    parameter_name = "until"

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        _first, end = ids_enqueued(Message.objects.database, None, self.time())
        return queryset.filter(pk__lt=end) if self.value() else queryset


class DiedSinceFilter(TimeFilter):
    title = _("failed since")
    parameter_name = "since"
    presets = PRESETS

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        at = self.time()
        return queryset.filter(finished_at__gte=at) if at else queryset


class DiedUntilFilter(TimeFilter):
    title = _("failed until")
    parameter_name = "until"

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        at = self.time()
        return queryset.filter(finished_at__lt=at) if at else queryset


class WorkerFilter(TextFilter):
    """Filter by the worker that has a message under a lease."""

    title = _("worker")
    parameter_name = "worker"
    is_name = True

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        worker = self.value()
        return queryset.filter(state=State.LOCKED, locked_by=worker) if worker else queryset


class ContentsFilter(TextFilter):
    """Filter by a text, as containing() does; only find() can apply it."""

    title = _("text in body or errors")
    parameter_name = CONTAINS
    is_private = True

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        """Return no rows for an action on all that match, which would ignore this filter."""
        try:
            check_search_length(self.value() or "", "The text")
        except ValueError as error:
            raise self.invalid(str(error)) from error
        return queryset.none() if self.value() and selects_all(request) else queryset
