"""Record how far a backend gets if it does not expose an SMTP connection.

A timeout or a reset has the same class before and after the mail is transmitted, but only the
second can cause a duplicate. The audit events of smtplib and http.client distinguish them.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from typing import Any

EVENTS = frozenset(("smtplib.connect", "smtplib.send", "http.client.connect", "http.client.send"))

OFFLINE_BACKENDS = frozenset(
    f"django.core.mail.backends.{name}" for name in ("console", "dummy", "filebased", "locmem")
)
"""The modules whose backends open no connection, and so need no hook."""


class Traffic:
    """The use of smtplib and http.client during one attempt."""

    def __init__(self, backend: object) -> None:
        self._needs_hook = type(backend).__module__ not in OFFLINE_BACKENDS
        self._has_started = self._has_transmitted = False

    @property
    def has_stopped_early(self) -> bool:
        """True if the backend has used these modules, but has not transmitted the mail."""
        return self._has_started and not self._has_transmitted

    @contextmanager
    def recording(self) -> Iterator[None]:
        if self._needs_hook:
            _install_hook()
        token = _current.set(self)
        try:
            yield
        finally:
            _current.reset(token)

    def note(self, event: str, data: Any) -> None:
        self._has_started = True
        if event == "smtplib.send":
            self._has_transmitted |= data[-5:] == b"\r\n.\r\n"
        elif event == "http.client.send":
            is_for_proxy = isinstance(data, bytes) and data.startswith(b"CONNECT ")
            self._has_transmitted |= not is_for_proxy


_current: ContextVar[Traffic | None] = ContextVar("mqlite_mail_traffic", default=None)


@cache
def _install_hook() -> None:
    sys.addaudithook(_on_event)


def _on_event(event: str, arguments: tuple[Any, ...]) -> None:
    if event in EVENTS and (traffic := _current.get()):
        traffic.note(event, arguments[-1])
