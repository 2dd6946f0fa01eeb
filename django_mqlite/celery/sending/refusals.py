"""Log each send that fails. Celery's callers do not expect that, and often swallow the error."""

from collections.abc import Iterator
from contextlib import contextmanager

from django.core.exceptions import ImproperlyConfigured
from django.db import Error

from ...exceptions import MqliteError
from ...transactions.lock_waits import log_without_recursion
from ...utils.foreign_code import get_logger
from ...utils.formatting import printable
from .by_name import current_call

logger = get_logger("django_mqlite")

QUOTED_ERRORS = (MqliteError, Error, ImproperlyConfigured)
"""The errors whose first line is logged. Others, such as a serializer's, may quote an argument."""

MAX_SUBJECT = 300


@contextmanager
def logging_refusal(subject: str) -> Iterator[None]:
    """Log an error of the block, and raise it again."""
    try:
        yield
    except Exception as error:
        if current_call.get() is None:  # a schedule, the admin and the broker report it themselves
            cause = type(error).__name__
            if isinstance(error, QUOTED_ERRORS):
                cause += ": " + str(error).partition("\n")[0]
            subject, cause = printable(subject[:MAX_SUBJECT]), printable(cause)
            log_without_recursion(logger.error, "%s was not sent: %s", subject, cause)
        raise
