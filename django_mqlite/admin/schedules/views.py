"""The pages that add, change and delete schedules of tasks marked as schedulable."""

import json
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

from django import forms
from django.contrib import messages
from django.contrib.admin.models import ADDITION, CHANGE, DELETION
from django.contrib.admin.utils import unquote
from django.core.exceptions import ImproperlyConfigured, PermissionDenied
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils import translation
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from ...exceptions import MqliteError, ScheduleNotFound
from ...extensions.tasks import get_known_tasks
from ...handlers.discovery import broken_modules
from ...message import TASK
from ...message.former_names import current_path
from ...models import Message, Schedule
from ...monitoring.inspection.privacy import is_masked_task
from ...recurrence import CATCH_UP, OVERLAP
from ...schedules.control import RUNTIME_KEY
from ...timing import milliseconds
from ...transactions import write_transaction
from ...types import ScheduleStatus
from ...utils.formatting import format_ticks
from ..base import BaseAdmin, log, nothing_changed
from ..formatting import displayable, duration_input, with_code
from ..messages.content import ContentView
from ..messages.forms import REFUSALS
from .form import CALL, ScheduleForm

INTERVALS = {
    "every 60 s": _("every minute"),
    "every 3600 s": _("every hour"),
    "every 86400 s": _("every day"),
}


def is_for_one_of(status: ScheduleStatus, tasks: set[str]) -> bool:
    """Return whether the schedule was created at run time for one of these tasks."""
    return "task" in (status.options or {}) and current_path(status.target, tasks) in tasks


def has_lost_its_task(status: ScheduleStatus) -> bool:
    """Return whether the schedule was created at run time for a task that has been removed."""
    path = (status.options or {}).get("task")
    if not isinstance(path, str) or get_known_tasks().keys() & {path, current_path(path)}:
        return False
    return path.rpartition(".")[0] not in broken_modules()


def shown_arguments(status: ScheduleStatus, *, permitted: bool) -> str:
    """Return the stored arguments or data as the body of a tick is shown; '' if there are none."""
    options = status.options or {}
    if options.get("args") or options.get("kwargs"):
        call = {"args": options.get("args", []), "kwargs": options.get("kwargs", {})}
        message = Message(content_type=TASK, subject=status.target, body=json.dumps(call).encode())
    elif "data" in options:
        body = json.dumps(options["data"]).encode()
        message = Message(content_type="application/json", body=body)
    else:
        return ""
    text = ContentView(message, permitted=permitted).body()
    return gettext("hidden") if text is None else displayable(" ".join(text.split()))


def in_words(definition: str) -> str:
    """Translate the "every" of format_ticks(), and return "every 3600 s" as "every hour"."""
    if not definition.startswith("every "):
        return definition
    period, plus, phase = format_ticks(definition).removeprefix("every ").partition(" + ")
    text = INTERVALS.get(
        definition.partition(" + ")[0], gettext("every %(time)s") % {"time": period}
    )
    return f"{text}{plus}{phase}"


def _logged(status: ScheduleStatus) -> str:
    with translation.override(None):
        return f"{status.target}, {in_words(status.definition)}"


class ScheduleFormsAdmin(BaseAdmin):
    """The pages that add, change and delete a schedule."""

    def has_add_permission(self, request: HttpRequest) -> bool:
        return self.has_view_permission(request) and self.may(request, "add_schedule")

    def has_change_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return self.has_view_permission(request, obj) and self.may(request, "change_schedule")

    def has_delete_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return self.has_view_permission(request, obj) and self.may(request, "delete_schedule")

    def get_model_perms(self, request: HttpRequest) -> dict[str, bool]:
        """Leave *Add* to the list, which knows whether a task allows schedules."""
        return {**super().get_model_perms(request), "add": False}

    def is_visible(self, request: HttpRequest, key: str) -> bool:
        """Return whether the user may view the schedule, which may not have a record yet."""
        if not self.has_view_permission(request, Schedule(key=key)):
            return False
        return not self.is_restricted(request) or self.get_queryset(request).filter(pk=key).exists()

    def schedulable_tasks(self, request: HttpRequest) -> set[str]:
        """Return the paths of the tasks that allow schedules, except those of hidden queues."""
        tasks = get_known_tasks().values()
        queues = self.task_queues(request, tasks)
        return {task.path for task in tasks if task.schedulable and task.queue in queues}

    def add_view(self, request: HttpRequest, *args: Any, **options: Any) -> HttpResponse:
        """Show the form for a new schedule, or create the schedule."""
        if not self.has_add_permission(request):
            raise PermissionDenied
        try:
            tasks = self.schedulable_tasks(request)
        except (MqliteError, ImproperlyConfigured) as error:  # the project's code is broken
            return self._to_list(request, with_code(str(error)), messages.ERROR)
        data = request.POST if request.method == "POST" else None
        form = ScheduleForm(data, tasks=tasks)
        if not form.tasks:
            text = gettext("No task allows schedules: mark one with @task(schedulable=True).")
            text = str(form.fields["task"].help_text) or text
            return self._to_list(request, text, messages.WARNING)
        if form.is_valid() and self._saved(form, lambda: self._create(request, form)):
            return self._to_list(request, gettext("Schedule %(name)s added.") % form.cleaned_data)
        note = gettext("The schedule starts with its next tick.")
        return self._form_page(request, form, gettext("Add a schedule"), note, gettext("Save"))

    def _create(self, request: HttpRequest, form: ScheduleForm) -> None:
        status = Schedule.unscoped.create_schedule(form.cleaned_data["name"], **form.options())
        row = Schedule(key=RUNTIME_KEY + status.name)
        if not self.is_visible(request, row.pk):
            raise ValueError(gettext("A schedule with this name would be hidden from you."))
        log(request, [row], ADDITION, f"Added: {_logged(status)}.")
        self._warn(request, form.warnings(status))

    def change_view(
        self, request: HttpRequest, object_id: str, *args: Any, **options: Any
    ) -> HttpResponse:
        """Show the form of a schedule, or change it; redirect to the list if it has no form."""
        row = Schedule(key=unquote(object_id))
        status = self._editable(request, row)
        if status is None:
            return HttpResponseRedirect(self.url("changelist"))
        initial = {"catch_up": CATCH_UP[0], "overlap": OVERLAP[0], **(status.options or {})}
        initial["task"] = current_path(status.target, get_known_tasks())
        with suppress(KeyError, TypeError, ValueError):  # the form can repair a damaged record
            initial["every"] = duration_input(milliseconds(initial["every"], "every"))
        data = request.POST if request.method == "POST" else None
        without = ["name"]
        note = gettext("After a change of its timing, the schedule waits for its next tick.")
        may_view_bodies = self.may(request, "view_body")
        if is_masked_task(status.target) or not may_view_bodies:
            without += CALL  # another task could reveal the arguments
            call = f"{status.target} {shown_arguments(status, permitted=may_view_bodies)}".strip()
            text = gettext("The task and its arguments cannot be changed here: %(call)s")
            note = f"{note} {text % {'call': call}}"
        tasks = self.schedulable_tasks(request)
        form = ScheduleForm(data, initial=initial, tasks=tasks, without=without)
        if form.is_valid() and self._saved(form, lambda: self._change(request, row, form)):
            return self._to_list(request, gettext("Schedule %(name)s changed.") % {"name": row})
        title = gettext("Change schedule %(name)s") % {"name": row}
        return self._form_page(request, form, title, note, gettext("Save"))

    def _change(self, request: HttpRequest, row: Schedule, form: ScheduleForm) -> None:
        changes = form.changes()
        if "task" in form.fields:  # replaces a former name of the task
            changes.setdefault("task", form.initial["task"])
        status = Schedule.unscoped.change_schedule(str(row), **changes)
        fields = ", ".join(form.changed_data) or "nothing"
        log(request, [row], CHANGE, f"Changed {fields}: {_logged(status)}.")
        self._warn(request, form.warnings(status))

    def _warn(self, request: HttpRequest, warnings: Iterable[str]) -> None:
        for warning in warnings:
            self.message_user(request, warning, messages.WARNING)

    def delete_view(
        self, request: HttpRequest, object_id: str, *args: Any, **options: Any
    ) -> HttpResponse:
        """Ask for confirmation, or delete the schedule."""
        row = Schedule(key=unquote(object_id))
        if self._editable(request, row, to_delete=True) is None:
            return HttpResponseRedirect(self.url("changelist"))
        form = forms.Form(request.POST if request.method == "POST" else None)
        if form.is_valid() and self._saved(form, lambda: self._delete(request, row)):
            return self._to_list(request, gettext("Schedule %(name)s deleted.") % {"name": row})
        title = gettext("Delete schedule %(name)s") % {"name": row}
        note = gettext("Work that the schedule has enqueued is not deleted.")
        return self._form_page(request, form, title, note, gettext("Delete"))

    def _delete(self, request: HttpRequest, row: Schedule) -> None:
        if not Schedule.unscoped.delete_schedule(str(row)):
            raise ValueError(gettext("The schedule no longer exists."))
        log(request, [row], DELETION, "Deleted.")

    def _editable(
        self, request: HttpRequest, row: Schedule, *, to_delete: bool = False
    ) -> ScheduleStatus | None:
        """Return the status if the user may edit the schedule; otherwise refuse a POST."""
        is_permitted = self.has_delete_permission if to_delete else self.has_change_permission
        with suppress(MqliteError, ImproperlyConfigured, ValueError):
            is_created = row.pk == f"{RUNTIME_KEY}{row}"
            if is_created and is_permitted(request, row) and self.is_visible(request, row.pk):
                try:
                    status = Schedule.unscoped.status(str(row))
                except ScheduleNotFound:
                    text = gettext("The schedule no longer exists.")
                    self.message_user(request, text, messages.WARNING)
                    return None
                tasks = self.schedulable_tasks(request)
                if is_for_one_of(status, tasks) or (to_delete and has_lost_its_task(status)):
                    return status
        if request.method == "POST" or not self.has_view_permission(request):
            raise PermissionDenied
        return None

    def _saved(self, form: forms.Form, save: Callable[[], None]) -> bool:
        """Save and log in one transaction; add a refusal to the errors of the form."""
        try:
            with write_transaction(Schedule.objects.database):
                save()
        except (ImproperlyConfigured, *REFUSALS) as error:
            if isinstance(form, ScheduleForm):
                form.add_refusal(error)
            else:
                form.add_error(None, nothing_changed(error))
        return not form.errors

    def _form_page(
        self, request: HttpRequest, form: forms.Form, title: str, note: str, button: str
    ) -> HttpResponse:
        back = self.url("changelist")
        return self.render(
            request, "form", title=title, form=form, note=note, button=button, back=back
        )

    def _to_list(
        self, request: HttpRequest, text: str, level: int = messages.SUCCESS
    ) -> HttpResponse:
        self.message_user(request, text, level)
        return HttpResponseRedirect(self.url("changelist"))
