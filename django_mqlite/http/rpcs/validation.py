"""Validation of the fields of a request."""

from datetime import timedelta

from ...exceptions import QueueNotFound
from ...timing import MAX_DURATION_MS
from ..errors import invalid_argument, refusal_of
from ..wire import Request


def duration(request: Request, field: str) -> timedelta:
    """Return the duration in this field of milliseconds, 0 if negative; raise if it is too long."""
    milliseconds: int = getattr(request, field)
    if milliseconds > MAX_DURATION_MS:
        raise invalid_argument(f"{field} must be at most {MAX_DURATION_MS}, not {milliseconds}.")
    return timedelta(milliseconds=max(milliseconds, 0))


def queue_of(request: Request, field: str = "queue") -> str:
    """Return the name of the queue; raise an error if it is empty, because no queue has it."""
    name: str = getattr(request, field)
    if not name:
        raise refusal_of(QueueNotFound(name))
    return name


def new_name(request: Request, field: str = "name") -> str:
    """Return the name to create in this field; raise an error if it is empty."""
    name: str = getattr(request, field)
    if not name:
        raise invalid_argument(f"{field} is empty: send a name.")
    return name


def check_not_negative(request: Request, *names: str) -> None:
    """Raise an error if one of these fields is negative."""
    for name in names:
        if getattr(request, name) < 0:
            raise invalid_argument(f"{name} must not be negative.")
