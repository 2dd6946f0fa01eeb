"""The result of an attempt that has exceeded its timeout."""

from collections.abc import Mapping
from threading import Thread

from django.db import connections

from ...extensions.tasks import handler_of
from ...handlers import Handler
from ...models import Message
from ...queue.delivery.late_returns import accept_late_return
from ..surroundings.cleanup import end_sessions_if_stopped
from .result import DeliveryResult, failed

POLICY_TIMEOUT = 2.0
"""Seconds to wait for the retry policy of a stuck delivery; the queue's backoff applies then."""


def counts_although_late(message: Message) -> bool:
    """Accept the return, unless the worker may have rolled the attempt back or failed it."""
    end_sessions_if_stopped(message.delivery)  # afterwards, it no longer counts as overdue
    if any(member.delivery.code.is_disturbed for member in message.delivery.members):
        return False  # the handler has seen `lease.lost`, and may have stopped early
    return not message.delivery.code.is_stop_requested and accept_late_return(message)


def timed_out(message: Message, handlers: Mapping[str, Handler]) -> DeliveryResult:
    """Return the result of an unfinished delivery that has exceeded its timeout.

    The retry policy is read in another thread: the handler may be stuck in the import of its task,
    and a backoff function is foreign code.
    """
    error = message.delivery.timer.error()
    results = [DeliveryResult(message, error)]

    def apply_policy() -> None:
        results.append(failed(handler_of(message, handlers), message, error))
        connections.close_all()

    thread = Thread(target=apply_policy, name="mqlite-policy", daemon=True)
    thread.start()
    thread.join(POLICY_TIMEOUT)
    return results[-1]
