"""Warn about old spellings and forward them; CHANGELOG.md lists all of them."""

import sys
import warnings
from collections.abc import Callable
from functools import wraps
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import module_from_spec
from inspect import iscoroutinefunction
from types import ModuleType
from typing import Any, Final, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])

MOVED: Final = {
    "django_mqlite.admin.keys.AccessKeyAdmin": "django_mqlite.admin.AccessKeyAdmin",
    "django_mqlite.clock.Clock": "django_mqlite.timing.Clock",
    "django_mqlite.clock.use_clock": "django_mqlite.timing.use_clock",
    "django_mqlite.drafts.MessageOptions": "django_mqlite.message.MessageOptions",
    "django_mqlite.types.MinuteTally": "django_mqlite.types.PeriodTally",
    "django_mqlite.verbs.keys.NewKey": "django_mqlite.verbs.access_keys.NewKey",
}
"""The new path of each name, by its old path."""


def warn(old: str, new: str, *, depth: int = 1) -> None:
    """Warn about `old` at the line that is `depth` calls above the caller of this function."""
    warnings.warn(f"{old} is deprecated: use {new}.", DeprecationWarning, stacklevel=depth + 2)


def moved_names(module: str, *, depth: int = 1) -> Callable[[str], Any]:
    """Return a `__getattr__` for the module that resolves its names in MOVED."""

    def resolve(name: str) -> Any:
        old = f"{module}.{name}"
        if old not in MOVED:
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        warn(old, MOVED[old], depth=depth)
        new_module, _, new_name = MOVED[old].rpartition(".")
        return getattr(import_module(new_module), new_name)

    return resolve


def former_module(name: str) -> ModuleType:
    """Return a module without a file, which can be imported and has only names in MOVED."""
    module = sys.modules[name] = module_from_spec(ModuleSpec(name, None))
    vars(module)["__getattr__"] = moved_names(name)
    return module


def renamed_argument(old: str, new: str) -> Callable[[F], F]:
    """Let the decorated function accept the keyword `old` in place of `new`.

    The signature shows only `new`; the function's `renamed_arguments` has both.
    """

    def decorate(function: F) -> F:
        name = function.__qualname__.removesuffix(".__init__")

        def rename(keywords: dict[str, Any]) -> dict[str, Any]:
            if old in keywords:
                if new in keywords:
                    raise TypeError(f"{name}() got both {old} and {new}: pass only {new}.")
                warn(f"{name}({old}=…)", f"{name}({new}=…)", depth=2)
                keywords[new] = keywords.pop(old)
            return keywords

        def call(*arguments: Any, **keywords: Any) -> Any:
            return function(*arguments, **rename(keywords))

        async def acall(*arguments: Any, **keywords: Any) -> Any:
            return await function(*arguments, **rename(keywords))

        wrapper: Any = wraps(function)(acall if iscoroutinefunction(function) else call)
        wrapper.renamed_arguments = {**getattr(function, "renamed_arguments", {}), old: new}
        return cast(F, wrapper)

    return decorate
