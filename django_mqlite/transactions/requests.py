"""Recognize the code that runs for a web request, including its coroutines."""

from contextvars import ContextVar
from typing import Any

from asgiref.sync import SyncToAsync
from django.core.handlers.wsgi import WSGIHandler

from ..logs import current_message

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
    """Return whether the caller runs for a request.

    Under ASGI, the later receivers of request_finished lack the mark. But each request has its own
    ThreadSensitiveContext there, as each async task does in a worker; see tests/private_apis.
    """
    has_own_thread = SyncToAsync.thread_sensitive_context.get(None) is not None
    return _has_started.get() or (has_own_thread and current_message.get() is None)
