"""Separate traces in Sentry, if the project has imported version 2 or later of its SDK.

Sentry samples by trace, so work that shares the trace of its process is recorded always or never.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import Any


def start_sentry_trace() -> None:
    """Start a new trace in the current scopes, which no other work may share."""
    sentry: Any = sys.modules.get("sentry_sdk")
    if not hasattr(sentry, "isolation_scope"):
        return
    sentry.Scope.get_current_scope().span = None  # an open span would pass its trace on
    if hasattr(sentry, "new_trace"):
        sentry.new_trace()
    else:  # version 2
        sentry.Scope.get_isolation_scope().set_new_propagation_context()


@contextmanager
def own_sentry_trace() -> Iterator[None]:
    """Run the block in a new trace, and return to the caller's trace afterwards."""
    with getattr(sys.modules.get("sentry_sdk"), "isolation_scope", nullcontext)():
        start_sentry_trace()
        yield
