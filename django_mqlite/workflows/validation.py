"""Check the names of steps and the project's settings, and report invalid arguments of a step."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.tasks.exceptions import InvalidTask

from ..exceptions import CostRefused, GroupRequired, MessageTooLarge, PriorityRefused
from ..utils.foreign_code import safe_repr
from ..utils.validation import checked_text
from .exceptions import WorkflowError
from .store import BATCH

MAX_NAME = 200

MAX_EVENTS = 100
"""Maximum names in one receive(), which queries each of them."""

INVALID = (
    *(TypeError, ValueError, OverflowError),
    *(InvalidTask, GroupRequired, CostRefused, MessageTooLarge, PriorityRefused),
)
"""The errors of invalid arguments and calls, which a retry would not cure."""


def checked_name(name: object) -> str:
    """Return the name of a step or an event. Raises TypeError or ValueError."""
    text = checked_text(name, "the name of a step", max_length=MAX_NAME)
    if text.startswith(":"):
        raise ValueError(f"the name of a step must not start with ':', as {text!r} does")
    return text


def checked_events(events: Sequence[object], step: str) -> list[str]:
    """Return the names of the events that a step receives. Raises TypeError or ValueError."""
    if not 0 < len(events) <= MAX_EVENTS or not all(isinstance(name, str) for name in events):
        raise ValueError(
            f"pass the name of the step and then 1 to {MAX_EVENTS} names of events, as in "
            "flow.receive('decision', 'approved', 'rejected')"
        )
    if step in events:
        raise ValueError("it has the name of one of its events: give the step another name")
    return list(map(checked_name, events))


@contextmanager
def as_misuse(name: object) -> Iterator[None]:
    """Turn an invalid argument of the step into a WorkflowError."""
    try:
        yield
    except INVALID as error:
        step = "The batch" if name == BATCH else f"Step {safe_repr(name)}"
        raise WorkflowError(f"{step} is invalid: {error}") from error


def require_app(caller: str) -> None:
    """Raise ImproperlyConfigured unless the app is installed."""
    if not apps.is_installed("django_mqlite.workflows"):
        raise ImproperlyConfigured(
            f"{caller} needs 'django_mqlite.workflows': add it to INSTALLED_APPS, and run "
            "`manage.py migrate`."
        )
