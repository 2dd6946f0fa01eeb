"""The logger for threads that must not wait: a log handler may send mail, or block."""

import logging
import sys
from contextlib import suppress
from functools import partial
from threading import get_ident
from typing import Any

from django.db import connections

from ..utils.foreign_code import call_briefly, call_guarded, report_log_error

LOG_TIMEOUT = 0.1


class BriefLogger(logging.LoggerAdapter[logging.Logger]):
    """A logger that waits at most LOG_TIMEOUT for the log handlers.

    `exc_info` always stands for the exception that is being handled.
    """

    def log(self, level: int, msg: object, *args: object, **options: Any) -> None:
        def handle() -> None:
            call_guarded(partial(self.logger.handle, record), partial(report_log_error, msg))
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
