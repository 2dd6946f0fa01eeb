"""Middleware whose hooks are functions of a test."""

import sys
from collections.abc import Callable
from itertools import count
from typing import Any

_numbers = count()


def path_to(kind: object) -> str:
    """Return a new dotted path of the object; instances of middleware are cached by path."""
    name = f"Middleware{next(_numbers)}"
    setattr(sys.modules[__name__], name, kind)
    return f"{__name__}.{name}"


def middleware(**members: Callable[[Any], Any] | bool) -> str:
    """Return the path of a class `Custom` with these flags and hooks. Hooks take the message."""
    methods = {name: staticmethod(hook) for name, hook in members.items() if callable(hook)}
    return path_to(type("Custom", (), {"separates_unique_keys": False, **members, **methods}))
