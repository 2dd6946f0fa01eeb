"""Keep the result of code that has finished its work after its timeout."""

from typing import TYPE_CHECKING

from django.db import connections

from ...logs import log_name
from ...types import State
from ...utils.foreign_code import get_logger

if TYPE_CHECKING:
    from ...models import Message

logger = get_logger("django_mqlite.tasks")


def accept_late_return(message: Message) -> bool:
    """Let the return of a function count even after the timeout; return False if it cannot.

    A function that the timeout has disturbed may return with its work half done: it has seen
    `should_stop`, caught the interruption or the error of a cancelled query, or lost a subprocess.
    """
    delivery = message.delivery
    if not (delivery.timer.is_overdue and message.state == State.LOCKED):
        return True
    if delivery.code.activity is not None:
        delivery.code.activity.end_calls()  # or the worker would cancel the queries that record it
    with delivery.guard:
        has_failed = any(db.errors_occurred for db in connections.all(initialized_only=True))
        if delivery.code.is_disturbed or has_failed:
            return False
        delivery.restart_timeout()
    text = "%s: a function returned after its timeout, and has succeeded"
    logger.warning(text, log_name(message))
    return True
