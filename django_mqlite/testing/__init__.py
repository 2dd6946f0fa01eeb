"""Helpers for the tests of projects: check enqueued messages, run them inline, move the clock."""

from .assertions import assert_enqueued
from .draining import TooManyAttempts, TooManyDeliveries, drain
from .fake_clock import FakeClock

__all__ = ["FakeClock", "TooManyAttempts", "TooManyDeliveries", "assert_enqueued", "drain"]
