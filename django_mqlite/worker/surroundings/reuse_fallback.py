"""End the reuse of sessions if psycopg has changed the private names that it relies on."""

from collections.abc import Iterator
from contextlib import contextmanager
from threading import Lock

from ...utils.foreign_code import get_logger

logger = get_logger("django_mqlite.worker")

API_ERRORS = (
    AssertionError, AttributeError, ImportError, LookupError, RuntimeError, TypeError, ValueError,
)  # fmt: skip
"""Not Exception, because a lost connection and Celery's soft time limit must reach the task."""

_given_up = Lock()
"""Acquired by the first thread that fails, and never released."""


def has_failed() -> bool:
    return _given_up.locked()


@contextmanager
def or_give_up() -> Iterator[None]:
    """If the block does not work with this psycopg, leave it and end the reuse in this process."""
    try:
        yield
    except API_ERRORS as error:
        if _given_up.acquire(blocking=False):
            logger.warning(
                "sessions cannot be reused with this version of psycopg (%r), so each attempt "
                "opens its own; upgrade django-mqlite, or set MQLITE['REUSE_SESSIONS'] to False",
                error,
            )
