"""The choice between the clock of a database server and that of a test."""

import sys
import time
from typing import TypeGuard

from ..timing import Clock, SystemClock
from .django_internals import is_test_run


def follows_server(clock: Clock) -> TypeGuard[SystemClock]:
    """Return False if a test sets the time, with a FakeClock, freezegun or time-machine.

    Outside tests these libraries are ignored: a task that used one would end other tasks' leases.
    """
    return isinstance(clock, SystemClock) and not (_is_time_replaced() and _is_test())


def _is_time_replaced() -> bool:
    hatch = getattr(sys.modules.get("time_machine"), "escape_hatch", None)
    if hatch and hatch.is_travelling():
        return True
    return getattr(time.time_ns, "__module__", None) == "freezegun.api"


def _is_test() -> bool:
    """Also recognize a test that calls drain() without Django's test runner."""
    return is_test_run() or "django_mqlite.testing" in sys.modules
