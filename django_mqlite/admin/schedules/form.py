"""The form of a schedule: its task, its arguments and its timing."""

import re
from collections.abc import Collection, Iterable
from copy import copy
from typing import Any

from django import forms
from django.utils.html import escape
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from ...exceptions import QueueNotFound, ScheduleExists
from ...message.typed_json import TYPES
from ...monitoring.statistics.task_stats import defined_tasks
from ...recurrence import CATCH_UP, OVERLAP
from ...schedules.runtime import cron_warnings
from ...types import ScheduleStatus
from ...utils.validation import checked_name
from ..base import EditForm, nothing_changed, validated
from ..call_checks import lacking_groups
from ..formatting import displayable
from ..messages.forms import StrictDecoder
from .arguments import ArgumentRefused, typed_call

JSON_WIDGET = forms.Textarea(attrs={"rows": 3, "class": "mqlite-body", "spellcheck": "false"})

OPTION_ERROR = re.compile(r"Schedule '[^']*'\['(\w+)'\]")
"""The beginning of an operation's error about one option."""

TIMING, CALL = ("cron", "timezone", "every"), ("task", "args", "kwargs")

RELATED = dict.fromkeys(TIMING, TIMING) | {
    "task": CALL,
    "args": ("task", "args"),
    "kwargs": ("task", "kwargs"),
}
"""The fields on which the meaning of a field depends, including itself."""


class ArgumentsField(forms.JSONField):
    def prepare_value(self, value: Any) -> Any:
        """Show no arguments as an empty field instead of `null`."""
        return "" if value is None else super().prepare_value(value)


def _choices(values: Iterable[str]) -> list[tuple[str, str]]:
    return [(value, value) for value in values]


class ScheduleForm(EditForm, forms.Form):
    """The task of a schedule, its arguments and its timing. The operations validate the values."""

    name = forms.CharField(label=_("Name"))
    task = forms.ChoiceField(label=_("Task"))
    args = ArgumentsField(
        label=_("Positional arguments"),
        required=False,
        decoder=StrictDecoder,
        widget=JSON_WIDGET,
        help_text=_("A JSON array, such as [42]."),
    )
    kwargs = ArgumentsField(
        label=_("Keyword arguments"),
        required=False,
        decoder=StrictDecoder,
        widget=JSON_WIDGET,
        help_text=_('A JSON object, such as {"days": 7}.'),
    )
    cron = forms.CharField(
        label=_("Cron expression"),
        required=False,
        help_text=_('For example, "0 3 * * mon" for Mondays at 03:00.'),
    )
    timezone = forms.CharField(
        label=_("Time zone"),
        required=False,
        help_text=_('For example, "Europe/Berlin". Leave empty for the time zone of the project.'),
    )
    every = forms.CharField(
        label=_("Period"),
        required=False,
        help_text=_('Instead of a cron expression, such as "90s" or "1h30m".'),
    )
    catch_up = forms.ChoiceField(
        label=_("Missed ticks"),
        choices=_choices(CATCH_UP),
        help_text=_("Which ticks to enqueue after worker downtime."),
    )
    overlap = forms.ChoiceField(
        label=_("Overlap"),
        choices=_choices(OVERLAP),
        help_text=_('"skip" drops a tick while the previous run is unfinished.'),
    )

    def __init__(
        self, *args: Any, tasks: set[str], without: Collection[str] = (), **options: Any
    ) -> None:
        super().__init__(*args, **options)
        known = {path: task for path, task in defined_tasks().items() if path in tasks}
        ungrouped = lacking_groups(known.values()) - {self.initial.get("task")}
        self.tasks = {path: task for path, task in known.items() if path not in ungrouped}
        task_field: Any = self.fields["task"]
        task_field.choices = _choices(sorted(self.tasks))
        if ungrouped:
            text = gettext("These tasks need a group_id for their group_fifo queue: %(tasks)s")
            task_field.help_text = escape(text % {"tasks": ", ".join(sorted(ungrouped))})
        for name in without:
            del self.fields[name]
        self.call: dict[str, Any] = {}
        """The options that store the arguments, after validation."""
        self.conflicts = self._merge_newer_values() if self.is_bound else []

    def _merge_newer_values(self) -> list[str]:
        """Apply what others have changed since the page was shown; return the conflicting fields.

        The data then reads as if the user had typed it into a new page, so it is validated as a
        whole, and saving it again resolves the conflicts.
        """
        shown = {name: self.add_initial_prefix(name) for name in self.fields}
        shown = {name: key for name, key in shown.items() if key in self.data}
        newer = [name for name, key in shown.items() if self._differs(name, self.data[key])]
        meant = {related for name in self.changed_data for related in RELATED.get(name, [name])}
        stays_cron = self.initial.get("cron") and self.data.get("cron")
        if stays_cron and "timezone" not in self.changed_data:
            meant.discard("timezone")  # a new expression says nothing about the zone
        del self.changed_data  # it is cached
        self.data = data = copy(self.data)
        for name in newer:
            data[shown[name]] = self._stored_text(name)  # type: ignore[index]
            if name not in meant:
                data[name] = self._stored_text(name)  # type: ignore[index]
        return [name for name in newer if self._differs(name, data.get(name))]

    def _differs(self, name: str, text: str | None) -> bool:
        return self.fields[name].has_changed(self.initial.get(name), text)

    def _stored_text(self, name: str) -> str:
        value = self.fields[name].prepare_value(self.initial.get(name))
        return "" if value is None else str(value)

    def clean_name(self) -> str:
        return validated(checked_name, self.cleaned_data["name"], "schedule")

    def clean(self) -> dict[str, Any]:
        values = super().clean() or self.cleaned_data
        if bool(values.get("cron")) == bool(values.get("every")):
            self.add_error("cron", gettext("Enter either a cron expression or a period."))
        elif values.get("every") and values.get("timezone") and "timezone" in self.changed_data:
            text = gettext(
                "A period has no time zone. Leave this empty, or use a cron expression for a "
                "local time."
            )
            self.add_error("timezone", text)
        elif values.get("every"):
            values["timezone"] = ""  # it belongs to the replaced cron expression
        if task := self.tasks.get(values.get("task", "")):
            stored = self.initial if self.initial.get("task") == task.path else {}
            try:
                self.call = typed_call(task, values, stored)
            except ArgumentRefused as error:
                self.add_error(error.part, str(error))
        if self.conflicts:
            self.add_error(None, self._describe_conflicts())
        return values

    def _describe_conflicts(self) -> str:
        text = gettext(
            "Nothing was saved, because someone has changed the schedule since you opened this "
            "form (%(values)s). Save again to replace that with the values below."
        )
        values = (
            f"{self.fields[name].label}: {self._stored_text(name) or '–'}"
            for name in self.conflicts
        )
        return displayable(text % {"values": "; ".join(values)})

    def add_refusal(self, error: Exception) -> None:
        """Show an error of the operation at the field that has caused it, if there is one."""
        text, field = str(error), None
        if (match := OPTION_ERROR.match(text)) and match[1] in self.fields:
            field = match[1]
            error = ValueError(f"{self.fields[field].label}{self._labelled(text[match.end() :])}")
        elif isinstance(error, ScheduleExists):
            field = "name"
        elif isinstance(error, QueueNotFound):
            field = "task"
        elif isinstance(error, TypeError):  # the arguments do not fit the task
            names = self.cleaned_data.get("kwargs") or ()
            field = "kwargs" if any(repr(name) in text for name in names) else "args"
        self.add_error(field if field in self.fields else None, nothing_changed(error))

    def warnings(self, status: ScheduleStatus) -> list[str]:
        """Return the ways in which the saved schedule may differ from what was meant."""
        zone = self.cleaned_data["every"] and self["timezone"].data
        text = gettext("The time zone %(zone)s was removed, because a period has none.")
        return [text % {"zone": zone}] if zone else list(map(self._labelled, cron_warnings(status)))

    def _labelled(self, text: str) -> str:
        """Return the advice of an operation with the labels of the fields instead of options."""
        return re.sub("'(cron|every)'", lambda name: f"“{self.fields[name[1]].label}”", text)

    def options(self) -> dict[str, Any]:
        """Return the options for the operations, with None for empty fields."""
        values = {name: value for name, value in self.cleaned_data.items() if name != "name"}
        return {name: None if value == "" else value for name, value in values.items()} | self.call

    def changes(self) -> dict[str, Any]:
        """Return the changed options. The timing and the call are each saved as a whole."""
        names = set(self.changed_data)
        for group in (TIMING, (*CALL, TYPES)):
            names.update(group if names.intersection(group) else ())
        return {name: value for name, value in self.options().items() if name in names}
