"""Helpers for the tests of projects: check enqueued messages, run them inline, move the clock."""

import typing

from .assertions import assert_enqueued
from .draining import TooManyAttempts, drain
from .fake_clock import FakeClock

__all__ = ["FakeClock", "TooManyAttempts", "assert_enqueued", "drain"]

if not typing.TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        error = f"module {__name__!r} has no attribute {name!r}"
        if name == "TooManyDeliveries":  # `from … import` would drop the text of an AttributeError
            raise ImportError(f"{error}; did you mean 'TooManyAttempts'?")
        raise AttributeError(error)
