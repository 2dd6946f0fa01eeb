"""Calls and log lines for threads that must not wait: a log handler may send mail, or block."""

import logging
import sys
from collections.abc import Callable
from contextlib import suppress
from threading import Thread, get_ident
from typing import Any

from django.db import connections

LOG_TIMEOUT = 0.1


def call_briefly(function: Callable[[], object], seconds: float) -> None:
    """Call the function in a new thread, and wait for it at most this long."""
    thread = Thread(target=function, name="mqlite-call", daemon=True)
    try:
        thread.start()
    except RuntimeError:  # the interpreter is exiting, or has too many threads
        function()
    else:
        thread.join(seconds)


class BriefLogger(logging.LoggerAdapter[logging.Logger]):
    """A logger that waits at most LOG_TIMEOUT for the log handlers, and ignores their errors."""

    def log(self, level: int, msg: object, *args: object, **options: Any) -> None:
        def handle() -> None:
            with suppress(BaseException):
                self.logger.handle(record)
            if get_ident() != caller:
                connections.close_all()  # a log handler may write to the database

        if self.isEnabledFor(level):
            caller, (path, line, function, _) = get_ident(), self.logger.findCaller(stacklevel=2)
            error = sys.exc_info() if options.get("exc_info") else None
            with suppress(Exception):  # the project may have its own record factory
                record = self.logger.makeRecord(
                    self.name, level, path, line, msg, args, error, function, options.get("extra")
                )
                call_briefly(handle, LOG_TIMEOUT)


logger = BriefLogger(logging.getLogger("django_mqlite.worker"))
