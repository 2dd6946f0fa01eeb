"""Compare the arguments of a stored call with those that a test expects."""

import json
from collections.abc import Mapping, Sequence
from inspect import Parameter
from itertools import takewhile
from typing import Any

from ..conf import get_settings
from ..message import encode_json
from ..models import Message
from ..queue.support.task_names import parameters_of
from ..utils.signatures import VARIADIC

ANYTHING: Any = object()
"""The default of an argument that is not compared."""

Key = str | int
"""The name of an argument, or its position if it cannot be passed by name."""


def has_arguments(
    message: Message, call: Mapping[str, Any], args: Sequence[Any], kwargs: Mapping[str, Any]
) -> bool:
    """Return whether the call has these arguments, by position, by name or as defaults."""
    if (args is ANYTHING or equals(call["args"], args)) and (
        kwargs is ANYTHING or equals(call["kwargs"], kwargs)
    ):
        return True
    parameters = _parameters(message, call)
    expected = _by_key(parameters, () if args is ANYTHING else args)
    by_position, by_name = _by_key(parameters, call["args"]), call["kwargs"]
    if kwargs is ANYTHING:
        ignored = by_name.keys() - expected.keys()
    elif expected.keys() & kwargs.keys():
        return False
    else:
        expected.update(kwargs.items())
        ordered = [*by_position, *(_keyed(parameters) if kwargs else ())]
        leading = takewhile(lambda key: key not in expected, ordered)
        ignored = set(leading) if args is ANYTHING else set()
    compared = {*by_position, *by_name, *expected} - ignored
    defaults = {key: p.default for key, p in _keyed(parameters).items() if p.default is not p.empty}
    actual, expected = defaults | by_position | by_name, defaults | expected
    return all(
        key in actual and key in expected and equals(actual[key], expected[key]) for key in compared
    )


def equals(stored: object, expected: object) -> bool:
    """Compare with the value, and with its stored form, in which a tuple is a list."""
    if stored == expected:
        return True
    try:
        return bool(stored == json.loads(encode_json(expected, "data", get_settings().encoder)))
    except (TypeError, ValueError):
        return False


def _parameters(message: Message, call: Mapping[str, Any]) -> Sequence[Parameter]:
    """Return the parameters that the call fills. A decorator may fill the others."""
    lists = parameters_of(message.subject or "", message.content_type, len(call["args"]))
    for parameters in lists:
        required = {key for key, p in _keyed(parameters).items() if p.default is p.empty}
        if required <= {*_by_key(parameters, call["args"]), *call["kwargs"]}:
            return parameters
    return lists[0]


def _keyed(parameters: Sequence[Parameter]) -> dict[Key, Parameter]:
    return {
        index if p.kind == p.POSITIONAL_ONLY else p.name: p
        for index, p in enumerate(parameters)
        if p.kind not in VARIADIC
    }


def _by_key(parameters: Sequence[Parameter], args: Sequence[Any]) -> dict[Key, Any]:
    names = {
        index: p.name for index, p in enumerate(parameters) if p.kind == p.POSITIONAL_OR_KEYWORD
    }
    return {names.get(index, index): value for index, value in enumerate(args)}
