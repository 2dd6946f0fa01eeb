"""A task's call: encode it and its result, hash it, and check it against the signature."""

import inspect
import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256
from typing import Any

from django.utils.json import normalize_json

from ..conf import get_settings
from ..exceptions import MessageTooLarge
from ..message.body_encoding import body_too_large
from ..message.strict_json import encode_json
from ..message.typed_json import Note, document_of, has_notes, plain_value
from ..utils.expansion import ValueTooLarge, check_size, normalized_parts
from ..utils.foreign_code import safe_repr
from ..utils.signatures import signature_of, without_transparent_wrappers
from ..utils.validation import suggestion_sentence
from .calls import CallOptions
from .compat import AnyTask
from .values import FROZEN, Conversion, Encoder

SCALARS = frozenset((type(None), bool, int, float, str))

FEW_ARGUMENTS = 20
"""This many scalars cannot expand much, even if all are the same string."""

OPTION_NAMES = frozenset((*CallOptions.__annotations__, "countdown", "delay", "eta", "queue"))
"""The options of a call, here and in other task queues."""

_sorted_json = json.JSONEncoder(sort_keys=True).encode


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
    call = {"args": list(args), "kwargs": dict(kwargs)}
    if _are_scalars(args, kwargs):
        limit = max_bytes if len(args) + len(kwargs) > FEW_ARGUMENTS else None
        try:
            body = encode_json(call, "the call", limit=limit).encode()
            if len(body) <= max_bytes:
                return body
        except ValueError:
            pass  # NaN, infinity, a lone surrogate or an integer of 5,000 digits
    encoder = Encoder(conversion, "the call")
    try:
        encoder.check_size([*args, *kwargs.values()], max_bytes)
        return _checked_body(_call_document(args, kwargs, encoder), max_bytes)
    except ValueTooLarge as error:
        raise _naming_argument(body_too_large(error), call, encoder) from error


def _naming_argument(
    error: MessageTooLarge, call: Mapping[str, Any], encoder: Encoder
) -> MessageTooLarge:
    """Add a note if one of the first arguments is too large by itself."""
    try:
        for part, key, name in _arguments(call)[:FEW_ARGUMENTS]:
            encoder.for_part(name).check_size(call[part][key], error.limit)
    except ValueTooLarge as cause:
        error.add_note(f"The largest of the arguments is {cause.name}.")
    return error


def encoded_argument(conversion: Conversion, value: object, name: str) -> str:
    """Return the JSON that a call has for this argument. Raises TypeError or ValueError."""
    encoder = Encoder(conversion, name)
    encoder.check_size(value, get_settings().max_body_bytes)
    return encode_json(encoder.plain(value), name)


def encoded_result(value: object, name: str, conversion: Conversion, *, max_bytes: int) -> str:
    """Return a result as JSON. Raises TypeError, or ValueError, also if it is far too large."""
    if value is None:
        return "null"
    if not conversion.typed:
        if type(value) not in SCALARS:
            check_size(value, name, max_bytes, normalized_parts)
        with suppress(TypeError, ValueError):  # the encoder can store it, or names the part
            return encode_json(document_of(normalize_json(value), []), name, limit=None)
    encoder = Encoder(conversion, name)
    encoder.check_size(value, max_bytes)
    return _document_as_json(encoder.document(value), name, max_bytes)


def _document_as_json(document: Any, name: str, max_bytes: int) -> str:
    """Measure the notes too, because each one repeats the keys of its path."""
    return encode_json(document, name, limit=max_bytes if has_notes(document) else None)


def _are_scalars(args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
    return SCALARS.issuperset(map(type, (*args, *kwargs.values())))


def _call_document(args: Sequence[Any], kwargs: Mapping[str, Any], whole: Encoder) -> Any:
    call: dict[str, Any] = {"args": list(args), "kwargs": dict(kwargs)}
    notes: list[Note] = []
    for part, key, name in _arguments(call):
        encoder = whole.for_part(name)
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
        body = _document_as_json(document, "the call", max_bytes).encode()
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
def own_signature(function: Callable[..., Any]) -> inspect.Signature:
    """Return the function's own signature: one that it wraps may accept other arguments."""
    return signature_of(function, follow_wrapped=False)


@lru_cache(maxsize=1_024)
def check_shape(
    function: Callable[..., Any], count: int, names: tuple[str, ...], takes_context: bool
) -> None:
    """Raise TypeError unless the function takes this many arguments and these keywords."""
    function = without_transparent_wrappers(function)
    bind_call(function, [None] * count, dict.fromkeys(names), takes_context=takes_context)


def bind_call(
    function: Callable[..., Any],
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    *,
    takes_context: bool,
) -> inspect.BoundArguments:
    """Bind the arguments, with a context if it takes one, to the function's parameters."""
    try:
        return own_signature(function).bind(
            *(["context"] if takes_context else []), *args, **kwargs
        )
    except TypeError as error:
        text = f"{function.__qualname__}() does not take these arguments: {error}"
        parameters = own_signature(function).parameters
        unknown = [name for name in kwargs if name not in parameters]
        if OPTION_NAMES.intersection(unknown):
            text += "; pass options to using(), as in .using(run_after=60).enqueue(…)"
        elif unknown and (similar := suggestion_sentence(unknown[0], parameters)):
            text += f". It has no parameter {unknown[0]!r}.{similar}"
        raise TypeError(text) from None


def stored_form(conversion: Conversion, argument: object) -> tuple[Any, list[Note]]:
    """Return an argument as plain JSON, and the notes that make it unequal to that."""
    encoder = Encoder(conversion, "the call")
    plain = encoder.plain(argument)
    return plain, [note for note in encoder.notes if note[1:] != FROZEN]


def call_digest(
    args: Sequence[Any], kwargs: Mapping[str, Any], stored: Callable[[Any], tuple[Any, list[Note]]]
) -> str:
    """Return a hash of the arguments that does not depend on the order of keys.

    `stored` returns the stored_form() of an argument.
    """
    parts: list[Any] = [args, kwargs]
    if not _are_scalars(args, kwargs):
        call: dict[str, Any] = {"args": list(args), "kwargs": dict(kwargs)}
        notes: list[Note] = []
        for part, key, _ in _arguments(call):
            call[part][key], own = stored(call[part][key])
            notes += [note._replace(path=[part, key, *note.path]) for note in own]
        parts = list(call.values())
        if notes:
            parts.append(sorted(map(_sorted_json, notes)))
    return sha256(_sorted_json(parts).encode()).hexdigest()
