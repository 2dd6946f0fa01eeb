"""A `dataclass` decorator that generates the methods when the class is first used.

The standard decorator compiles six methods for each class, which takes about half a millisecond.
A web process imports dozens of these classes and uses few. Type checkers see the standard one.
"""

import dataclasses
import inspect
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, get_origin

__all__ = ["dataclass"]

GENERATED = (
    "__init__", "__repr__", "__eq__", "__hash__", "__setattr__", "__delattr__", "__getstate__",
    "__setstate__", "__replace__", "__match_args__", "__dataclass_fields__", "__dataclass_params__",
)  # fmt: skip
"""The attributes that the standard decorator may add to a class with slots."""


class _Placeholder:
    """A descriptor that replaces all placeholders of its class when it is read."""

    def __init__(self, generate: Callable[[], type]) -> None:
        self.generate = generate

    def __set_name__(self, owner: type, name: str) -> None:
        self.owner, self.name = owner, name

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        # Threads that get here together generate equivalent methods. A lock could be inherited by
        # a forked process and never be released.
        twin = self.generate()
        generated = vars(twin)
        for name in ("__setattr__", "__delattr__"):  # those of a frozen class refer to their class
            for cell in getattr(generated.get(name), "__closure__", None) or ():
                if cell.cell_contents is twin:
                    cell.cell_contents = self.owner
        for name in GENERATED:
            if not isinstance(vars(self.owner).get(name), _Placeholder):
                continue
            if name in generated:
                setattr(self.owner, name, generated[name])
            else:
                with suppress(AttributeError):
                    delattr(self.owner, name)
        value = inspect.getattr_static(self.owner, self.name)
        return value.__get__(instance, owner) if hasattr(value, "__get__") else value


def _with_placeholders(cls: type, **options: bool) -> type:
    """Return a copy of the class with slots, and with placeholders for what is generated."""
    parents = cls.__mro__[1:-1]
    if not options.get("slots") or not all("__slots__" in vars(parent) for parent in parents):
        return dataclasses.dataclass(**options)(cls)
    annotations = inspect.get_annotations(cls)
    origins: dict[str, object] = {name: get_origin(annotations[name]) for name in annotations}
    fields = tuple(name for name, origin in origins.items() if origin is not ClassVar)
    body = {name: vars(cls)[name] for name in vars(cls) if name not in {"__dict__", "__weakref__"}}
    body["__qualname__"] = cls.__qualname__

    def generate() -> type:
        return dataclasses.dataclass(**options)(type(cls.__name__, cls.__bases__, body))

    kept = {name: value for name, value in body.items() if name not in fields}
    placeholders = {name: _Placeholder(generate) for name in GENERATED if body.get(name) is None}
    inherited = {name for parent in parents for name in vars(parent)["__slots__"]}
    slots = tuple(name for name in fields if name not in inherited)
    return type(cls.__name__, cls.__bases__, {**kept, **placeholders, "__slots__": slots})


if TYPE_CHECKING:
    from dataclasses import dataclass
else:

    def dataclass(**options):
        """Return a class decorator; the options are those of `dataclasses.dataclass`."""
        return partial(_with_placeholders, **options)
