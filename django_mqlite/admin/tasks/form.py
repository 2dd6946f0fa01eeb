"""The form that runs a task, with a field for each parameter of its function."""

from collections.abc import Mapping
from inspect import Parameter
from typing import Any

from django import forms
from django.contrib.admin.models import ADDITION, CHANGE, LogEntry
from django.core.exceptions import ValidationError
from django.db import router, transaction
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.decorators import method_decorator
from django.utils.translation import gettext
from django.views.decorators.debug import sensitive_post_parameters

from ...handlers.known_tasks import KnownTask
from ...models import Message, Task
from ...queue.sending.enqueue import prepare_destination
from ...transactions import write_transaction
from ...utils.foreign_code import safe_repr
from ..base import BaseAdmin, log
from ..call_checks import lacking_groups
from ..formatting import with_code
from ..messages.forms import REFUSALS, check_visible, report_enqueued
from .form_fields import argument_field, shown_default

KEY_PREFIX = "task:"

POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
NAMED = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)

GROUP = "group-id"
"""The name of the field for the group, which no parameter can have."""


class BaseTaskAdmin(BaseAdmin):
    def row(self, path: str) -> Task:
        """Return the object that stands for a task in permission checks and in the admin log."""
        return Task(key=f"{KEY_PREFIX}{path}")

    def task_url(self, path: str, name: str = "change") -> str:
        """Return the URL of a task's page, or of another view of the task."""
        return self.url(name, path)


class RunForm(forms.Form):
    """The arguments of one call. The cleaned data are `args`, `kwargs` and `options`."""

    prefix = "argument"  # a parameter may have any name

    def __init__(self, data: Any, *, task: KnownTask) -> None:
        super().__init__(data)
        self.parameters = task.parameters
        for name, parameter in self.parameters.items():
            self.fields[name] = argument_field(task, parameter)
        if lacking_groups([task]):
            text = gettext("Queue %(queue)s runs the calls of a group in order, and requires one.")
            text %= {"queue": task.queue}
            self.fields[GROUP] = forms.CharField(label=gettext("Group id"), help_text=text)

    def clean(self) -> dict[str, Any]:
        """Pass arguments by name where the signature allows it, and leave out the defaults."""
        if self.errors:
            return {}
        values = {
            name: self.cleaned_data[name] if self._is_filled(name) else None
            for name, parameter in self.parameters.items()
            if self._is_filled(name) or self._is_needed(parameter)
        }
        more_args = self._variadic(values, Parameter.VAR_POSITIONAL, list)
        more_kwargs = self._variadic(values, Parameter.VAR_KEYWORD, dict)
        args = [self._positional(values, p) for p in self._by_position(values, bool(more_args))]
        options = {"group_id": self.cleaned_data[GROUP]} if GROUP in self.fields else {}
        return {"args": args + more_args, "kwargs": values | more_kwargs, "options": options}

    def _is_filled(self, name: str) -> bool:
        text = self[name].data or ""
        return bool(text.strip() if getattr(self.fields[name], "strip", True) else text)

    @staticmethod
    def _is_needed(parameter: Parameter) -> bool:
        return parameter.default is parameter.empty and parameter.kind in (*POSITIONAL, *NAMED)

    def _variadic(self, values: dict[str, Any], kind: object, container: type) -> Any:
        """Remove the value of *args or of **kwargs from `values`, and return it."""
        name = next((name for name in values if self.parameters[name].kind == kind), None)
        if name is None:
            return container()
        value = values.pop(name)
        if not isinstance(value, container):
            raise ValidationError({name: self.fields[name].help_text})
        for key in value if isinstance(value, dict) else ():
            if key in self.parameters and self.parameters[key].kind in NAMED:
                text = gettext("%(name)s has its own field.") % {"name": key}
                raise ValidationError({name: text})
        return value

    def _by_position(self, values: Mapping[str, Any], has_more: bool) -> list[Parameter]:
        """Return the parameters up to the last one that cannot be passed by name."""
        parameters = [p for p in self.parameters.values() if p.kind in POSITIONAL]
        while parameters and not has_more:
            last = parameters[-1]
            if last.kind == last.POSITIONAL_ONLY and last.name in values:
                break
            parameters.pop()
        return parameters

    def _positional(self, values: dict[str, Any], parameter: Parameter) -> Any:
        """Remove the value from `values` and return it, or else the default.

        A default is stored only if it is not masked and JSON does not change it.
        """
        name, default = parameter.name, parameter.default
        if name in values:
            return values.pop(name)
        is_simple = default is None or type(default) in (bool, int, float, str)
        if is_simple and shown_default(name, default) == safe_repr(default):
            return default
        text = gettext("Fill in this field, because a later positional argument has a value.")
        raise ValidationError({name: text})


@method_decorator(sensitive_post_parameters())
def run_view(model_admin: BaseTaskAdmin, request: HttpRequest, task: KnownTask) -> HttpResponse:
    """Show the form of a task that the user may run, or enqueue the call."""
    form = RunForm(request.POST if request.method == "POST" else None, task=task)
    if form.is_valid():
        try:
            id = _run(model_admin, request, task, form.cleaned_data)
        except REFUSALS as error:
            form.add_error(None, with_code(str(error)))
        else:
            return HttpResponseRedirect(_next_url(model_admin, request, task, id))
    note = gettext("The task is enqueued in queue %(queue)s. An empty field uses the default.")
    return model_admin.render(
        request,
        "form",
        form=form,
        title=gettext("Run %(task)s") % {"task": task.path},
        note=note % {"queue": task.queue},
        button=gettext("Run"),
        back=model_admin.task_url(task.path),
    )


def _run(
    model_admin: BaseTaskAdmin, request: HttpRequest, task: KnownTask, call: Mapping[str, Any]
) -> int:
    """Enqueue and log the call; return the id of its message.

    Raises ValueError and stores nothing if the message would be hidden from the user.
    """
    enqueue = task.prepare(call["args"], call["kwargs"], call["options"])
    prepare_destination(Message.objects)
    database = Message.objects.database
    with write_transaction(database), transaction.atomic(router.db_for_write(LogEntry)):
        message = enqueue(database, {})
        if other := model_admin.admin_of(Message):
            check_visible(other, request, [message])
        if message.replaced or not message.duplicate:
            log(request, [message], CHANGE if message.replaced else ADDITION, f"Ran {task.path}.")
            log(request, [model_admin.row(task.path)], CHANGE, f"Ran as #{message.pk}.")
    report_enqueued(model_admin, request, message)
    return int(message.pk)


def _next_url(model_admin: BaseTaskAdmin, request: HttpRequest, task: KnownTask, id: int) -> str:
    """Return the URL of the message's page if the user may view it, or else of the task's."""
    other = model_admin.admin_of(Message)
    if other and other.has_view_permission(request) and other.get_object(request, str(id)):
        return str(other.url("change", id))
    return model_admin.task_url(task.path)
