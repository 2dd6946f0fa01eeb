"""A task's call: encode it, check it against the signature, and derive its keys."""

import inspect
import json
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256
from inspect import Parameter
from string import Formatter
from typing import Any, Literal

from django.apps import apps

from ..exceptions import MessageTooLarge
from ..message.former_names import original_path
from ..message.strict_json import encode_json
from ..message.task_properties import key_with_models
from ..message.typed_json import TYPES, Note, document_of, has_notes, plain_value
from ..utils.foreign_code import safe_repr, signature_of
from .calls import CallOptions
from .compat import AnyTask, InvalidTask
from .value_types import MODEL
from .values import Conversion, Encoder

SCALARS = frozenset((type(None), bool, int, float, str))

OPTION_NAMES = frozenset((*CallOptions.__annotations__, "countdown", "delay", "eta", "queue"))
"""The options of a call, here and in other task queues."""


def encoded_call(
    task: AnyTask,
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    *,
    conversion: Conversion,
    max_bytes: int,
) -> bytes:
    """Return the call as the body of a message.

    Raises TypeError, ValueError or MessageTooLarge, which name the argument.
    """
    for name in kwargs:
        if not isinstance(name, str):
            raise TypeError(f"kwargs has the key {safe_repr(name)}, which is not a str")
    check_shape(task.func, len(args), tuple(kwargs), task.takes_context)
    if _are_scalars(args, kwargs):
        with suppress(ValueError):  # NaN, infinity, a lone surrogate or an integer of 5,000 digits
            body = encode_json({"args": list(args), "kwargs": dict(kwargs)}, "the call").encode()
            if len(body) <= max_bytes:
                return body
    return _checked_body(_call_document(args, kwargs, conversion), max_bytes)


def _are_scalars(args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
    return SCALARS.issuperset(map(type, (*args, *kwargs.values())))


def _call_document(args: Sequence[Any], kwargs: Mapping[str, Any], conversion: Conversion) -> Any:
    call: dict[str, Any] = {"args": list(args), "kwargs": dict(kwargs)}
    notes: list[Note] = []
    for part, key, name in _arguments(call):
        encoder = Encoder(conversion, name)
        call[part][key] = encoder.plain(call[part][key])
        notes += [note._replace(path=[part, key, *note.path]) for note in encoder.notes]
    return document_of(call, notes)


def _arguments(call: Mapping[str, Any]) -> list[tuple[str, int | str, str]]:
    """Return the place of each argument in the call, and the name that errors use for it."""
    return [
        *(("args", index, f"args[{index}]") for index in range(len(call["args"]))),
        *(("kwargs", name, f"argument {name!r}") for name in call["kwargs"]),
    ]


def _checked_body(document: Any, max_bytes: int) -> bytes:
    try:
        body = encode_json(document, "the call").encode()
    except ValueError:
        _sizes(plain_value(document))  # raises with the name of the argument
        raise
    if len(body) <= max_bytes:
        return body
    error = MessageTooLarge(len(body), max_bytes)
    if sizes := _sizes(plain_value(document)):
        error.add_note(f"The largest of the arguments is {max(sizes, key=sizes.__getitem__)}.")
    raise error


def _sizes(call: Mapping[str, Any]) -> dict[str, int]:
    return {name: len(encode_json(call[part][key], name)) for part, key, name in _arguments(call)}


@lru_cache(maxsize=1_024)
def _signature(function: Callable[..., Any]) -> inspect.Signature:
    """Return the function's own signature: one that it wraps may accept other arguments."""
    return signature_of(function, follow_wrapped=False)


@lru_cache(maxsize=1_024)
def check_shape(
    function: Callable[..., Any], count: int, names: tuple[str, ...], takes_context: bool
) -> None:
    """Raise TypeError unless the function takes this many arguments and these keywords."""
    _bind(function, [None] * count, dict.fromkeys(names), takes_context=takes_context)


def _bind(
    function: Callable[..., Any],
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    *,
    takes_context: bool,
) -> inspect.BoundArguments:
    """Bind the arguments, with a context if it takes one, to the function's parameters."""
    try:
        return _signature(function).bind(*(["context"] if takes_context else []), *args, **kwargs)
    except TypeError as error:
        text = f"{function.__qualname__}() does not take these arguments: {error}"
        if OPTION_NAMES.intersection(kwargs).difference(_signature(function).parameters):
            text += "; pass options to using(), as in .using(run_after=60).enqueue(…)"
        raise TypeError(text) from None


def call_key(
    task: AnyTask,
    option: str,
    pattern: Literal[True] | str,
    call: tuple[Sequence[Any], Mapping[str, Any]],
    conversion: Conversion,
) -> str:
    """Return the key that `unique`, `limit_key` or `group_id` gives to a call's args and kwargs.

    For True it is the path of the task and a hash of the arguments; otherwise `pattern` is a format
    string for the arguments. Passing an argument by name makes no difference. Raises InvalidTask if
    the format string does not fit the call.
    """
    bound = _bind(task.func, *call, takes_context=task.takes_context)
    first = 1 if task.takes_context else 0
    if pattern is True:
        digest = _digest(bound.args[first:], bound.kwargs, conversion)
        return f"{original_path(task.module_path)}:{digest}"
    bound.apply_defaults()
    by_name = {**bound.kwargs, **dict(list(bound.arguments.items())[first:])}
    formatter = _PlainFormatter(conversion)
    render = formatter.format if conversion.typed else str.format
    try:
        key = render(pattern, *bound.args[first:], **by_name)
    except (LookupError, AttributeError, TypeError, ValueError) as error:
        raise InvalidTask(
            f"{option}={pattern!r} does not fit this call of {task.name}(): "
            f"{type(error).__name__}: {error}"
        ) from error
    # Sharing any other key only delays a call, and plain messages must be able to spell it.
    return key_with_models(key, formatter.models) if option == "unique" else key


def _digest(args: Sequence[Any], kwargs: Mapping[str, Any], conversion: Conversion) -> str:
    """Return a hash of the arguments that does not depend on the order of keys."""
    parts: list[Any] = [args, kwargs]
    if not _are_scalars(args, kwargs):
        document = _call_document(args, kwargs, conversion)
        parts = list(plain_value(document).values())
        if has_notes(document):
            parts.append(sorted(json.dumps(note, sort_keys=True) for note in document[TYPES]))
    return sha256(json.dumps(parts, sort_keys=True).encode()).hexdigest()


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
    signature = _signature(task.func)
    parameters = list(signature.parameters.values())[1 if task.takes_context else 0 :]
    kinds = {parameter.kind for parameter in parameters}
    names = {parameter.name for parameter in parameters}
    positional = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
    count = sum(parameter.kind in positional for parameter in parameters)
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
