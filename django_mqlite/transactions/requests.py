"""Recognize the code that runs for a web request, including its coroutines."""

from contextvars import ContextVar
from typing import Any

from django.core.handlers.wsgi import WSGIHandler

_has_started = ContextVar("mqlite_request_has_started", default=False)


def start_request(**_: Any) -> None:
    """Mark the context. A receiver of request_started."""
    _has_started.set(True)


def finish_request(sender: object, **_: Any) -> None:
    """Remove the mark after a request of the test client. A receiver of request_finished.

    A WSGI server's thread keeps it, because the signal's later receivers also block that thread.
    """
    if not (isinstance(sender, type) and issubclass(sender, WSGIHandler)):
        _has_started.set(False)


def is_in_request() -> bool:
    """Return whether the caller runs for a request."""
    return _has_started.get()
