"""The keys that format strings give to `unique`, `limit_key`, `group_id` and `correlation_id`."""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from inspect import Parameter
from itertools import takewhile
from string import Formatter
from typing import Any

from django.apps import apps

from ..conf import get_settings
from ..message.task_properties import key_with_models
from ..utils.signatures import (
    POSITIONAL,
    Parameters,
    has_room_for,
    parameter_lists,
    positional_names,
    without_transparent_wrappers,
)
from .codec import bind_call, own_signature
from .compat import AnyTask, InvalidTask
from .value_types import MODEL
from .values import Conversion, Encoder

type Arguments = tuple[Sequence[Any], Mapping[str, Any]]
"""Values by position and by name."""

FORMAT_ERRORS = (LookupError, AttributeError, TypeError, ValueError)

AMBIGUOUS = (
    "its decorator may add or remove arguments, so their positions are ambiguous. Pass them by "
    "name, or set `__signature__` on the decorator's wrapper."
)


def required_parameters(parameters: Parameters) -> list[Parameter]:
    """Return the positional parameters without a default."""
    return [p for p in parameters.values() if p.kind in POSITIONAL and p.default is p.empty]


def is_complete(parameters: Parameters, call: Arguments) -> bool:
    """Return whether the call fills those parameters."""
    args, kwargs = call
    return all(p.name in kwargs for p in required_parameters(parameters)[len(args) :])


def formatted_key(
    task: AnyTask, option: str, pattern: str, call: Arguments, conversion: Conversion
) -> str:
    """Return the key that a format string gives to a call. Raises InvalidTask if it does not fit.

    The outermost signature goes first, because stored keys such as "{args[0]}" depend on it.
    """
    try:
        return _formatted(option, pattern, own_arguments(task, call), conversion)
    except FORMAT_ERRORS as error:
        cause = error
    keys = set()
    for passed in (call, *_shortened_calls(task, call)):
        for arguments in wrapped_arguments(task, passed):
            with suppress(*FORMAT_ERRORS):
                keys.add(_formatted(option, pattern, arguments, conversion))
    if len(keys) == 1:
        return keys.pop()
    problem = AMBIGUOUS if keys else f"{type(cause).__name__}: {cause}"
    raise InvalidTask(
        f"{option}={pattern!r} does not fit this call of {task.name}(): {problem}"
    ) from cause


def own_arguments(task: AnyTask, call: Arguments) -> Arguments:
    """Return the arguments of the outermost function, with its defaults."""
    bound = bind_call(task.func, *call, takes_context=task.takes_context)
    bound.apply_defaults()
    first = int(task.takes_context)
    return bound.args[first:], {**bound.kwargs, **dict(list(bound.arguments.items())[first:])}


def _shortened_calls(task: AnyTask, call: Arguments) -> Iterator[Arguments]:
    """Yield the complete calls that remain if a wrapper removes leading items of its `*args`."""
    args, kwargs = call
    parameters, *others = parameter_lists(task.func, task.takes_context)
    named = len(positional_names(others[-1]) if others else args)  # the wrappers' own parameters
    for end in range(named + 1, len(args)):
        rest = [*args[:named], *args[end:]]
        if is_complete(parameters, (rest, kwargs)):
            yield rest, kwargs


def wrapped_arguments(task: AnyTask, call: Arguments) -> Iterator[Arguments]:
    """Yield the arguments, with defaults, for each list of parameters that the call fits."""
    args, kwargs = call
    lists = parameter_lists(task.func, task.takes_context)
    for parameters in lists:
        names = positional_names(parameters)
        values = dict(zip(names, args, strict=False))
        filled = values.keys() | (lists[0].keys() - parameters.keys())
        if filled & kwargs.keys() or not has_room_for(parameters, len(args)):
            continue
        values |= kwargs
        for name, parameter in parameters.items():
            if parameter.kind == Parameter.VAR_POSITIONAL:
                values[name] = tuple(args[len(names) :])
            elif parameter.kind == Parameter.VAR_KEYWORD:
                values[name] = {k: v for k, v in kwargs.items() if k not in parameters}
            elif parameter.default is not Parameter.empty:
                values.setdefault(name, parameter.default)
        later = takewhile(values.__contains__, names[len(args) :])
        yield [*args, *(values[name] for name in later)], values


def _formatted(option: str, pattern: str, arguments: Arguments, conversion: Conversion) -> str:
    formatter = _PlainFormatter(conversion)
    render = formatter.format if conversion.typed else str.format
    key = render(pattern, *arguments[0], **arguments[1])
    # Sharing any other key only delays a call, and plain messages must be able to spell it.
    return key_with_models(key, formatter.models) if option == "unique" else key


class _PlainFormatter(Formatter):
    """Format values as they are stored: str() of two model instances may be the same."""

    def __init__(self, conversion: Conversion) -> None:
        self._conversion = conversion
        self.models: list[str] = []
        """The model of each instance that was formatted as its primary key."""

    def format_field(self, value: Any, format_spec: str) -> Any:
        if not format_spec:
            with suppress(TypeError):  # a default or an attribute, which need not be storable
                encoder = Encoder(self._conversion, "the key")
                encoder.check_size(value, get_settings().max_body_bytes)
                value = encoder.plain(value)
                self.models += [
                    _model_label(*detail) for _, name, detail in encoder.notes if name == MODEL.name
                ]
        return format(value, format_spec)


def _model_label(label: str, alias: str | None) -> str:
    """Return a label that a model shares with its proxies, but not across databases."""
    model = apps.get_model(label)
    label = (model._meta.concrete_model or model)._meta.label
    return f"{label}@{alias}" if alias else label


def check_pattern(task: AnyTask, option: str, pattern: str) -> None:
    """Raise InvalidTask if the option is not a format string for arguments of the task."""
    signature = own_signature(without_transparent_wrappers(task.func))
    parameters = list(signature.parameters.values())
    if task.takes_context and parameters and parameters[0].kind in POSITIONAL:
        del parameters[0]
    kinds = {parameter.kind for parameter in parameters}
    outermost = list(own_signature(task.func).parameters)[int(task.takes_context) :]
    names = {
        *outermost,
        *(p.name for p in parameters),
        *parameter_lists(task.func, task.takes_context)[0],
    }
    count = sum(parameter.kind in POSITIONAL for parameter in parameters)
    for index, name in enumerate(_arguments_of(option, pattern)):
        number = str(index) if name == "" else name
        if number.isdecimal():
            is_known = int(number) < count or Parameter.VAR_POSITIONAL in kinds
        else:
            is_known = name in names or Parameter.VAR_KEYWORD in kinds
        if not is_known:
            raise InvalidTask(
                f"{option}={pattern!r} refers to {{{number}}}, which is not an argument of "
                f"{task.func.__qualname__}{signature}"
            )


def is_pattern(task: AnyTask, text: str) -> bool:
    """Return whether the text is a format string with fields, which are arguments of the task."""
    try:
        check_pattern(task, "", text)
    except InvalidTask:
        return False
    names = _arguments_of("", text)
    return bool(names) and all(re.fullmatch(r"\w*", name) for name in names)


def _arguments_of(option: str, pattern: str) -> list[str]:
    """Return the names and numbers of the arguments in a format string; "" for "{}"."""
    try:
        fields = [field for _, field, _, _ in Formatter().parse(pattern) if field is not None]
    except ValueError as error:
        raise InvalidTask(f"{option}={pattern!r} is not a format string: {error}") from error
    return [re.split(r"[.\[]", field, maxsplit=1)[0] for field in fields]
