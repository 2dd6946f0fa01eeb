"""Check a call that a user makes in a form: its group, and its JSON against the type hints.

A hint that JSON cannot express, such as a dataclass, accepts any value.
"""

import inspect
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from inspect import Parameter, Signature
from types import GenericAlias, NoneType
from typing import Any, Literal, Union, get_args, get_origin
from uuid import UUID

from django import forms
from django.core.exceptions import ValidationError
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from ..handlers.known_tasks import KnownTask
from ..message import TASK
from ..models import Queue
from ..types import OrderingMode
from ..utils.signatures import resolved_hint

SCALARS: Mapping[Any, tuple[type, ...]] = {
    NoneType: (NoneType,), bool: (bool,), int: (int,), float: (int, float), str: (str,)
}  # fmt: skip
"""The types of the JSON values that fit each hint."""

ARRAYS = (list, tuple, set, frozenset, Sequence, AbstractSet, Collection, Iterable)

type Converter = Callable[[Any, Any], Any]
"""A function from a checked JSON value and its hint to the argument. Raises ValueError."""


def _input(kind: str) -> forms.TextInput:
    return forms.TextInput(attrs={"type": kind})


TYPED_FIELDS: Mapping[Any, Callable[[], forms.Field]] = {
    date: partial(forms.DateField, widget=_input("date")),
    datetime: partial(forms.DateTimeField, widget=_input("datetime-local")),
    time: partial(forms.TimeField, widget=_input("time")),
    timedelta: partial(
        forms.DurationField, help_text=_("Seconds, or a duration such as 2 12:30:00.")
    ),
    Decimal: forms.DecimalField,
    UUID: forms.UUIDField,
}
"""The fields of the types that need TYPED_ARGUMENTS."""


def checked_text(value: Any, hint: Any) -> Any:
    """Return the value; raise ValueError for a text that is not the date or number of its hint."""
    if isinstance(value, str) and isinstance(hint, type) and hint in TYPED_FIELDS:
        try:
            TYPED_FIELDS[hint]().clean(value)
        except ValidationError as error:
            raise ValueError from error
    return value


def lacking_groups(tasks: Iterable[KnownTask]) -> set[str]:
    """Return the paths of the tasks that declare no group, although their queue requires one."""
    ordered = Queue.objects.filter(ordering_mode=OrderingMode.GROUP_FIFO)
    queues = set(ordered.values_list("name", flat=True))
    ungrouped = (task for task in tasks if task.content_type == TASK and not task.has_group)
    return {task.path for task in ungrouped if task.queue in queues}


def hint_of(task: KnownTask, parameter: Parameter) -> Any:
    """Return the hint of the value that the parameter receives, or Any."""
    if (hint := resolved_hint(task.function, parameter)) is Any:
        return Any
    if parameter.kind == Parameter.VAR_POSITIONAL:
        return GenericAlias(list, hint)
    return GenericAlias(dict, (str, hint)) if parameter.kind == Parameter.VAR_KEYWORD else hint


def fitted(value: Any, hint: Any, convert: Converter) -> Any:
    """Return the value with each part converted; raise ValueError unless it fits the hint."""
    kind, members = get_origin(hint) or hint, get_args(hint)
    if kind is Union:
        return _first_fit(value, members, convert)
    if kind is Literal:
        _require(value in members)
    elif not isinstance(kind, type):
        return value
    elif kind in SCALARS:
        _require(type(value) in SCALARS[kind])
    elif issubclass(kind, Mapping):
        _require(isinstance(value, dict))
        keys, items = members if len(members) == 2 else (Any, Any)
        value = {convert(key, keys): fitted(item, items, convert) for key, item in value.items()}
    elif kind in ARRAYS:
        _require(isinstance(value, list))
        if kind is not tuple or not members or members[-1] is ...:
            members = (members[:1] or (Any,)) * len(value)
        value = [fitted(*pair, convert) for pair in zip(value, members, strict=True)]
    return convert(value, hint)


def _require(fits: bool) -> None:
    if not fits:
        raise ValueError


def _first_fit(value: Any, hints: Sequence[Any], convert: Converter) -> Any:
    for hint in hints:
        with suppress(ValueError):
            return fitted(value, hint, convert)
    raise ValueError


class Misfit(ValueError):
    """An argument does not fit the hint of its parameter."""

    def __init__(self, name: str, hint: Any) -> None:
        self.name = name
        words = {"name": name, "type": inspect.formatannotation(hint)}
        super().__init__(gettext("%(name)s must be of the type %(type)s.") % words)


def _by_parameter(task: KnownTask, call: Mapping[str, Any]) -> dict[str, Any]:
    """Return the arguments by parameter; none for a call that an enqueue refuses anyway."""
    try:
        signature = Signature(list(task.parameters.values()))
        bound = signature.bind(*(call.get("args") or ()), **(call.get("kwargs") or {}))
    except TypeError, ValueError:
        return {}
    return {name: list(v) if type(v) is tuple else v for name, v in bound.arguments.items()}


def check_hints(task: KnownTask, call: Mapping[str, Any], stored: Mapping[str, Any]) -> None:
    """Raise Misfit for an argument that does not fit. Both calls have `args` and `kwargs`.

    An argument that is as in the stored call is accepted, because code may ignore its own hints.
    """
    new, old = _by_parameter(task, call), _by_parameter(task, stored)
    for name, value in new.items():
        if name not in old or repr(old[name]) != repr(value):
            hint = hint_of(task, task.parameters[name])
            try:
                fitted(value, hint, checked_text)
            except ValueError:
                raise Misfit(name, hint) from None
