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


def middleware(*, async_safe: bool = False, **hooks: Callable[[Any], Any]) -> str:
    """Return the path of a class `Custom` with these hooks, each of which takes the message."""
    methods = {name: staticmethod(hook) for name, hook in hooks.items()}
    return path_to(type("Custom", (), {"async_safe": async_safe, **methods}))
