"""The typed signatures that repeat the options of a task agree with TaskOptions."""

import inspect
from dataclasses import fields

from django_mqlite import recurrence
from django_mqlite.task_backend import MqliteTask, task_options
from django_mqlite.task_backend.calls import CallOptions
from django_mqlite.task_backend.compat import Task
from django_mqlite.task_backend.decorator import FRAMEWORK_OPTIONS, DeclaredOptions
from django_mqlite.task_backend.options import DURATIONS, NAMES, TaskOptions
from django_mqlite.timing import Duration

TYPES = {field.name: field.type for field in fields(TaskOptions)}
DEFAULTS = {field.name: field.default for field in fields(TaskOptions)}
OF_FRAMEWORK = {field.name for field in fields(Task)}

# Only a call has an id or removes its key, and it cannot store a function.
DECLARED = {name: TYPES[name] for name in TYPES if name != "message_id"} | {"limit_key": str | None}
PER_CALL = {name: TYPES[name] for name in NAMES} | {"backoff": Duration | None}


def without(names, types):
    return {name: kind for name, kind in types.items() if name not in names}


def test_task_options_takes_every_declared_option():
    parameters = inspect.signature(task_options).parameters.values()

    assert {parameter.name: parameter.annotation for parameter in parameters} == DECLARED
    assert all(parameter.default == DEFAULTS[parameter.name] for parameter in parameters)


def test_decorator_takes_every_declared_option():
    names = {"former_names": list[str] | tuple[str, ...]}  # a str is a Sequence[str] too

    assert without(FRAMEWORK_OPTIONS, DeclaredOptions.__annotations__) == DECLARED | names


def test_using_takes_every_option_of_a_call():
    assert without(OF_FRAMEWORK, CallOptions.__annotations__) == PER_CALL


def test_task_has_a_field_for_every_option_of_a_call():
    types = {field.name: field.type for field in fields(MqliteTask)}

    assert without({*OF_FRAMEWORK, "_delay_ms"}, types) == PER_CALL


def test_durations_are_derived_from_the_types():
    assert DURATIONS == ("backoff", "ttl", "timeout", "debounce", "debounce_max")


def test_schedule_passes_only_options_of_a_call_to_using():
    assert set(recurrence.CALL_OPTIONS) <= CallOptions.__annotations__.keys()


def test_every_option_of_a_schedule_has_a_use():
    of_ticks = ("cron", "every", "phase", "timezone", "catch_up", "overlap")

    used = {*of_ticks, *recurrence.TASK_OPTIONS, *recurrence.MESSAGE_OPTIONS}

    assert used == recurrence.ScheduleOptions.__annotations__.keys()
