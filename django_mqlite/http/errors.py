"""Errors on the wire: a status, a code and a sentence for each exception."""

from collections.abc import Callable, Mapping
from traceback import format_exception
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import Error

from ..exceptions import (
    CopiedDatabase,
    CostRefused,
    DuplicateConflict,
    GroupRequired,
    LockLost,
    MessageReferenced,
    MessageTooLarge,
    MqliteError,
    NameConflict,
    PriorityRefused,
    QueueNotDeletable,
    QueueNotFound,
    RedriveRefused,
    TopicNotFound,
)
from ..libsql import OutcomeUnknown
from ..logs import escaped_traceback
from ..utils.foreign_code import get_logger

logger = get_logger("django_mqlite.http")


class Refusal(Exception):
    """An answer that is an error."""

    def __init__(self, status: int, code: str, message: str) -> None:
        self.status = status
        self.code = code
        self.message = message
        super().__init__(message)


STATUS_AND_CODE: Mapping[type[Exception], tuple[int, str]] = {
    QueueNotFound: (404, "not_found"),
    TopicNotFound: (404, "not_found"),
    DuplicateConflict: (409, "already_exists"),
    NameConflict: (409, "name_conflict"),
    LockLost: (409, "lock_lost"),
    GroupRequired: (400, "group_required"),
    MessageTooLarge: (413, "message_too_large"),
    CostRefused: (400, "invalid_argument"),
    PriorityRefused: (400, "invalid_argument"),
    QueueNotDeletable: (409, "failed_precondition"),
    MessageReferenced: (409, "failed_precondition"),
    RedriveRefused: (409, "failed_precondition"),
    CopiedDatabase: (409, "failed_precondition"),
    OutcomeUnknown: (503, "outcome_unknown"),
}


MESSAGES: Mapping[type[Exception], Callable[[Any], str]] = {
    # No suggestion, which could be the name of a queue that the key may not use.
    QueueNotFound: lambda error: f"There is no queue {error.queue!r}.",
    NameConflict: lambda error: (
        f"The name {error.name!r} is taken by {error.taken_by}; choose another one."
    ),
    GroupRequired: lambda error: (
        f"Queue {error.queue!r} is group_fifo: "
        + (
            "every message needs a group_id."
            if error.dead_letter is None
            else f"dead letter #{error.dead_letter} has no group_id and cannot be moved into it."
        )
    ),
    LockLost: lambda error: (
        f"Cannot {error.verb} message #{error.id} of queue {error.queue!r}: this lease has ended. "
        "Another worker may have the message."
    ),
    MessageTooLarge: lambda error: (
        f"A body of {error.size:,} bytes is over the limit of {error.limit:,}."
    ),
    CopiedDatabase: lambda error: (  # its own text names hosts or files
        "The broker's database seems to be a copy, so its messages are not delivered: run "
        "`manage.py mqlite clear-copy` or `manage.py mqlite adopt-copy`."
    ),
    OutcomeUnknown: lambda error: "The database may or may not have committed the request.",
    MessageReferenced: lambda error: (
        f"A message cannot be deleted, because a row of {' or '.join(error.tables)} refers to it."
    ),
}
"""The messages of errors whose own text names Python calls or settings."""


def invalid_argument(message: str) -> Refusal:
    """Return the refusal of a request that is wrong."""
    return Refusal(400, "invalid_argument", message)


def refusal_of(error: Exception) -> Refusal:
    """Return the refusal for an operation's error; log it if the client cannot have caused it."""
    if isinstance(error, Refusal):
        return error
    if type(error) in STATUS_AND_CODE:
        status, code = STATUS_AND_CODE[type(error)]
        return Refusal(status, code, MESSAGES.get(type(error), str)(error))
    if isinstance(error, ValueError):
        return invalid_argument(str(error))
    if isinstance(error, ImproperlyConfigured) and isinstance(error.__cause__, ImportError):
        logger.error("a request needs an extra that is not installed: %s", error)
        return Refusal(409, "failed_precondition", str(error))
    # Not as exc_info: error trackers send the variables of its frames, such as keys and bodies.
    traceback = escaped_traceback(format_exception(error))
    logger.error("a request failed: %s\n%s", type(error).__name__, traceback)
    if isinstance(error, Error):  # its text may name a host, a user, a file or a stored value
        return Refusal(500, "internal", "The database failed; the broker's log has the details.")
    if isinstance(error, MqliteError | ImproperlyConfigured):
        return Refusal(500, "internal", str(error))
    return Refusal(500, "internal", "The broker failed; its log has the details.")
