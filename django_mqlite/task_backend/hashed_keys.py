"""The key of `unique=True`, and the keys of the other ways to write the same call.

A stored key has the arguments as passed, and an enqueue also searches for the keys with and without
defaults. A key with filled-in or dropped defaults would be wrong after a default has changed, and
processes of version 0.9.0 would not find it.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from inspect import BoundArguments, Parameter
from itertools import combinations, dropwhile
from typing import Any, NamedTuple

from ..conf import get_settings
from ..message.former_names import original_path
from ..utils.expansion import once_per_object
from ..utils.signatures import parameter_lists, without_transparent_wrappers
from .codec import bind_call, call_digest, stored_form
from .compat import AnyTask
from .keys import Arguments, is_complete, required_parameters
from .values import Conversion, Encoder

MAX_COMBINED = 4
"""The most defaults of which every combination is searched: each one doubles the number of keys."""


class Shape(NamedTuple):
    """A call without its values. Each argument is represented by its position or its name."""

    function: Callable[..., Any]
    takes_context: bool
    positions: int
    names: tuple[str, ...]

    @property
    def call(self) -> Arguments:
        return range(self.positions), {name: name for name in self.names}

    def bound(self) -> BoundArguments:
        """Bind the call to the outermost function that may use or change its arguments."""
        function = without_transparent_wrappers(self.function)
        return bind_call(function, *self.call, takes_context=self.takes_context)


class Default(NamedTuple):
    """The default of a parameter, and the position or name of the argument that replaces it."""

    value: Any
    digest: str
    argument: int | str | None


def hashed_keys(task: AnyTask, call: Arguments, conversion: Conversion) -> tuple[str, str]:
    """Return the key of `unique=True`, and the `equal_keys` of its message.

    The key is the task's path and a hash of the arguments, with as many as possible by position.
    """
    args, kwargs = call
    shape = Shape(task.func, task.takes_context, len(args), tuple(kwargs))
    values: dict[Any, Any] = dict(enumerate(args)) | dict(kwargs)
    digest = partial(call_digest, stored=once_per_object(partial(stored_form, conversion)))
    unchanged = []
    for name, default in _defaults(shape, conversion).items():
        if default.argument is None or digest([values[default.argument]], {}) == default.digest:
            values[name,] = default.value
            unchanged.append(name)
    calls, own = _equal_calls(shape, tuple(unchanged))
    path, value = original_path(task.module_path), values.__getitem__
    keys = [
        f"{path}:{digest([*map(value, by_position)], {n: value(s) for n, s in by_name.items()})}"
        for by_position, by_name in calls
    ]
    return keys[own], "\n".join(keys) if len(keys) > 1 else ""


@lru_cache(maxsize=1_024)
def _defaults(shape: Shape, conversion: Conversion) -> Mapping[str, Default]:
    """Return the defaults that a call could pass, by name.

    Those below a wrapper do not count, because it may pass other values for omitted arguments.
    """
    bound = shape.bound()
    parameters = list(bound.signature.parameters.values())[int(shape.takes_context) :]
    if any(p.kind == p.POSITIONAL_ONLY and p.name in shape.names for p in parameters):
        return {}  # the argument belongs to `**kwargs`, but bind() may give it to that parameter
    return {
        p.name: Default(p.default, digest, bound.arguments.get(p.name))
        for p in parameters
        if p.default is not p.empty and (digest := _digest_if_storable(p.default, conversion))
    }


def _digest_if_storable(default: object, conversion: Conversion) -> str | None:
    with suppress(Exception):  # a registered `encode` can raise anything
        Encoder(conversion, "the default").check_size(default, get_settings().max_body_bytes)
        form = stored_form(conversion, default)
        return call_digest([default], {}, stored=lambda value: form)
    return None


@lru_cache(maxsize=1_024)
def _equal_calls(shape: Shape, unchanged: tuple[str, ...]) -> tuple[Sequence[Arguments], int]:
    """Return the ways to write a call whose `unchanged` parameters have their defaults.

    The first passes none of them, and the number is the index of the call itself. A default is
    represented by a tuple with the name of its parameter.
    """
    bound = shape.bound()
    others = {name: slot for name, slot in bound.arguments.items() if name not in unchanged}
    own = tuple(name for name in unchanged if name in bound.arguments)
    count = len(unchanged)
    sizes = range(count + 1) if count <= MAX_COMBINED else (0, 1, count)
    calls: dict[tuple[str, ...], Arguments] = {}
    for size in sizes:
        for passed in combinations(unchanged, size):
            bound.arguments = others | {name: (name,) for name in passed}
            if not _has_gap(bound):
                call = bound.args[int(shape.takes_context) :], bound.kwargs
                calls[passed] = next(_spellings(shape, call))
    calls[own], *former = _spellings(shape, shape.call)
    return [*calls.values(), *former], list(calls).index(own)


def _has_gap(bound: BoundArguments) -> bool:
    """Return whether an argument that can be passed only by position follows an omitted one."""
    later = dropwhile(lambda p: p.name in bound.arguments, bound.signature.parameters.values())
    by_position = (Parameter.POSITIONAL_ONLY, Parameter.VAR_POSITIONAL)
    return any(p.kind in by_position and p.name in bound.arguments for p in later)


def _spellings(shape: Shape, call: Arguments) -> Iterator[Arguments]:
    """Yield the forms in which a wrapper can get the call, the one with the fewest names first.

    Up to version 0.5.0, the arguments in a wrapper's `**kwargs` stayed there.
    """
    bound = bind_call(shape.function, *call, takes_context=shape.takes_context)
    args, kwargs = list(bound.args[int(shape.takes_context) :]), bound.kwargs
    names = {
        index: p.name
        for index, p in enumerate(_known_positions(shape, (args, kwargs)))
        if p.kind == p.POSITIONAL_OR_KEYWORD and p.name not in bound.signature.parameters
    }
    while (name := names.get(len(args))) and name in kwargs:
        args.append(kwargs.pop(name))
    yield args, kwargs
    while (name := names.get(len(args) - 1)) and name not in kwargs:
        args, kwargs = args[:-1], {**kwargs, name: args[-1]}
        yield args, kwargs


def _known_positions(shape: Shape, call: Arguments) -> list[Parameter]:
    """Return the leading parameters whose arguments can be moved without changing the call.

    If a wrapper shifts the arguments, moving a later, optional one would give another valid call.
    """
    first, *others = parameter_lists(shape.function, shape.takes_context)
    if not others:
        return list(first.values())
    if not is_complete(first, call):
        for parameters in others:
            is_added = (first.keys() - parameters.keys()).isdisjoint(call[1])
            if is_added and is_complete(parameters, call):
                return required_parameters(parameters)
    return list(first.values())[: len(required_parameters(first)) + 1]
