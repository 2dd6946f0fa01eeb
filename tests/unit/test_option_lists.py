"""The typed signatures and the HTTP structs that repeat the options agree with their tables."""

import inspect
import re
from dataclasses import fields
from typing import Annotated, get_args, get_origin

from django.tasks import Task
from django.utils import translation

from django_mqlite import message, recurrence
from django_mqlite.admin.messages.forms import EnqueueForm
from django_mqlite.client import Outgoing
from django_mqlite.http.rpcs.send import OutgoingMessage
from django_mqlite.message import OPTIONS, MessageOptions
from django_mqlite.task_backend import MqliteTask, task_options
from django_mqlite.task_backend.calls import CallOptions
from django_mqlite.task_backend.decorator import FRAMEWORK_OPTIONS, DeclaredOptions
from django_mqlite.task_backend.options import DURATIONS, NAMES, TYPES, TaskOptions
from django_mqlite.timing import Duration
from django_mqlite.types import TEXT_OPTIONS, NewMessage

DEFAULTS = {field.name: field.default for field in fields(TaskOptions)}
OF_FRAMEWORK = {field.name for field in fields(Task)}

# Only a call has an id or removes its key, and it cannot store a function.
DECLARED = {name: TYPES[name] for name in TYPES if name != "message_id"} | {"limit_key": str | None}
PER_CALL = {name: TYPES[name] for name in NAMES} | {
    "backoff": Duration | None,
    "cost": float | None,
}


def without(names, types):
    return {name: kind for name, kind in types.items() if name not in names}


def test_task_options_takes_every_declared_option():
    parameters = inspect.signature(task_options).parameters.values()

    assert {parameter.name: parameter.annotation for parameter in parameters} == DECLARED
    assert all(parameter.default == DEFAULTS[parameter.name] for parameter in parameters)


def test_task_options_describes_every_declared_option():
    assert DECLARED.keys() <= set(re.findall(r"`(\w+)`[:,]", task_options.__doc__))


def test_decorator_takes_every_declared_option():
    names = {"former_names": list[str] | tuple[str, ...]}  # a str is a Sequence[str] too

    assert without(FRAMEWORK_OPTIONS, DeclaredOptions.__annotations__) == DECLARED | names


def test_using_takes_every_option_of_a_call():
    assert without(OF_FRAMEWORK, CallOptions.__annotations__) == PER_CALL


def test_task_has_a_field_for_every_option_of_a_call():
    types = {
        field.name: get_args(field.type)[0] if get_origin(field.type) is Annotated else field.type
        for field in fields(MqliteTask)
    }

    assert without({*OF_FRAMEWORK, "_delay_ms"}, types) == PER_CALL


def test_durations_are_derived_from_the_types():
    assert DURATIONS == ("backoff", "ttl", "timeout", "debounce", "debounce_max")


def test_schedule_passes_only_options_of_a_call_to_using():
    assert set(recurrence.CALL_OPTIONS) <= CallOptions.__annotations__.keys()


def test_every_option_of_a_schedule_has_a_use():
    of_ticks = ("cron", "every", "phase", "timezone", "catch_up", "overlap")
    of_target = ("task", "args", "kwargs", "queue", "data")

    used = {*of_ticks, *of_target, *recurrence.MESSAGE_OPTIONS}

    assert used == recurrence.ScheduleOptions.__annotations__.keys()


def test_enqueue_takes_every_option_of_a_message():
    # The first member of a union, such as timedelta for a Duration.
    types = {
        name: (get_args(hint) or [hint])[0] for name, hint in MessageOptions.__annotations__.items()
    }

    kinds = {name: get_origin(hint) or hint for name, hint in types.items()}

    assert kinds == {name: option.kind for name, option in OPTIONS.items()}


def test_every_option_of_a_message_has_a_field():
    names = {option.field or name for name, option in OPTIONS.items()}

    assert set(TEXT_OPTIONS) <= names <= set(NewMessage._fields)


def test_client_takes_every_option_of_a_message():
    names = {"max_delivery_count" if name == "max_attempts" else name for name in OPTIONS}

    assert {field.name for field in fields(Outgoing)} == {"data", *names}


def test_broker_takes_every_option_of_a_message():
    renamed = {name: f"{name}_ms" for name in message.DURATIONS}
    renamed |= {"max_attempts": "max_delivery_count", "visible_at": "scheduled_enqueue_time_ms"}

    names = {renamed.get(name, name) for name in OPTIONS}

    assert set(OutgoingMessage.__struct_fields__) == {"body", *names}


def test_labels_of_options_are_translated():
    form = EnqueueForm(queues=[], topics=[])

    with translation.override("de"):
        assert form.fields["subject"].label == "Betreff"
