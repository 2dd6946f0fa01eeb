"""Convert the JSON arguments of a schedule to the types of the task's hints, as Run does."""

from collections.abc import Iterator, Mapping
from inspect import Parameter
from typing import Any, NamedTuple

from ...handlers.known_tasks import KnownTask
from ...message.typed_json import TYPES
from ...task_backend.values import Conversion, Encoder
from ...utils.signatures import resolved_hint
from ..call_checks import Misfit
from ..tasks.form import NAMED, POSITIONAL
from ..tasks.form_fields import converted


class Argument(NamedTuple):
    """An argument. `part` is "args" or "kwargs", and `key` its index or its name there."""

    part: str
    key: int | str
    value: Any

    def is_in(self, call: Mapping[str, Any]) -> bool:
        return any(repr(other) == repr(self) for other in _arguments(call))


class ArgumentRefused(ValueError):
    """An argument does not fit its hint; `part` is the field that contains it."""

    def __init__(self, part: str, cause: Exception) -> None:
        super().__init__(str(cause))
        self.part = part


def typed_call(
    task: KnownTask, call: Mapping[str, Any], stored: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the options that store the call: its plain JSON, and the notes of its types.

    An argument that is as in the stored call keeps its type, because code may ignore its own hints.
    Raises ArgumentRefused. The operation refuses a call that does not fit the signature.
    """
    options: dict[str, Any] = {part: call.get(part) for part in ("args", "kwargs")}
    notes = []
    for argument in _arguments(call):
        place = [argument.part, argument.key]
        if argument.is_in(stored):
            notes += [note for note in stored.get(TYPES, ()) if note[0][:2] == place]
        elif parameter := _parameter_of(task, argument):
            plain, encoder = _encoded(task, argument, parameter)
            options[argument.part] = options[argument.part].copy()
            options[argument.part][argument.key] = plain
            notes += [[[*place, *note.path], note.type, note.detail] for note in encoder.notes]
    return options | {TYPES: notes or None}


def _encoded(task: KnownTask, argument: Argument, parameter: Parameter) -> tuple[Any, Encoder]:
    """Return the argument as plain JSON, and the encoder that has its notes."""
    hint = resolved_hint(task.function, parameter)
    try:
        value = converted(argument.value, hint, typed=task.typed_arguments)
    except (ValueError, RecursionError) as error:
        raise ArgumentRefused(argument.part, Misfit(parameter.name, hint)) from error
    encoder = Encoder(Conversion(typed=task.typed_arguments), parameter.name)
    try:
        plain = encoder.plain(value) if task.typed_arguments else value
    except (TypeError, ValueError) as error:
        raise ArgumentRefused(argument.part, error) from error
    return plain, encoder


def _arguments(call: Mapping[str, Any]) -> Iterator[Argument]:
    if isinstance(args := call.get("args"), list):
        yield from (Argument("args", *item) for item in enumerate(args))
    if isinstance(kwargs := call.get("kwargs"), dict):
        yield from (Argument("kwargs", *item) for item in kwargs.items())


def _parameter_of(task: KnownTask, argument: Argument) -> Parameter | None:
    parameters = task.parameters.values()
    if isinstance(argument.key, int):
        own = [p for p in parameters if p.kind in POSITIONAL][argument.key :]
        own += [p for p in parameters if p.kind == p.VAR_POSITIONAL]
    else:
        own = [p for p in parameters if p.kind in NAMED and p.name == argument.key]
        own += [p for p in parameters if p.kind == p.VAR_KEYWORD]
    return next(iter(own), None)
