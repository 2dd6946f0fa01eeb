"""The public signals, and the functions that send them after commit.

Receivers get `queue`, `id` (the sequence number), `message_id` (the id that the producer chose, or
None), `using` (the database alias), `subject`, `result_id` (None unless the message is a task) and
`worker` (the worker that held the lease, or None). `sender` is the message's class.
"""

from collections.abc import Iterable
from functools import partial
from typing import TYPE_CHECKING, Any

from django.db import connections
from django.dispatch import Signal

from .extensions.base import FailedTask
from .extensions.tasks import extension_for
from .logs import result_id_of, send_robust
from .store.base.rows import Released
from .timing import moment
from .transactions import after_commit
from .transactions.notifier import notify_after_commit
from .types import State
from .utils.blame import COST_TOO_HIGH, FAULTS
from .utils.foreign_code import call_guarded, get_logger

if TYPE_CHECKING:
    from .models import Message

logger = get_logger("django_mqlite")

message_completed = Signal()
"""A message was completed. Adds `delivery_count`."""

message_abandoned = Signal()
"""A delivery failed or was interrupted, and the message will be delivered again. Adds
`delivery_count`, `visible_at`, `error`, and `requested`: True if the handler raised Retry or
called abandon() without an error, or if its loop has stopped in order to resume."""

message_dead_lettered = Signal()
"""A message became a dead letter. Adds `delivery_count`, `content_type`, `reason`, `description`,
and `exception`: what the handler raised, or None. Its traceback has no local variables."""

message_deferred = Signal()
"""A message was deferred. Adds `delivery_count`."""

messages_redriven = Signal()
"""Dead letters were redriven. Sent once per batch, with only `count` and `using` set."""

messages_purged = Signal()
"""Messages were deleted by delete(), a purge, or emptying a queue. Sent once per batch, with only
`count` and `using` set."""

problem_began = Signal()
"""Work has stopped, or has been slow for too long. Sent once by one worker, with only
`using` and `problem`, which has `code`, `text`, `advice`, `queue`, `task` and `schedule`."""

problem_ended = Signal()
"""A problem has ended. Sent once by one worker, with the same arguments as when it began."""


def send_after_commit(
    using: str, signal: Signal, message: Message | Released, **facts: Any
) -> None:
    """Call send_now() once the transaction is committed, and not if it is rolled back."""
    after_commit(using, partial(send_now, using, signal, message, **facts))


def send_now(
    using: str,
    signal: Signal,
    message: Message | Released,
    *,
    sender: type[Any] | None = None,
    worker: str | None = None,
    **facts: Any,
) -> None:
    """Send `signal` about `message`. Errors of receivers are logged.

    `message` is an instance, or a row with the same attributes if `sender` is given.
    """
    send_robust(
        signal,
        sender or type(message),
        using=using,
        queue=message.queue,
        id=message.id,
        message_id=message.message_id,
        subject=message.subject,
        result_id=result_id_of(message),
        worker=worker,
        delivery_count=message.delivery_count,
        **facts,
    )


def send_count_after_commit(using: str, signal: Signal, sender: type[Any], count: int) -> None:
    """Send a signal about a batch of messages once the transaction is committed."""
    if count:
        facts = {"using": using, "count": count, "queue": None, "id": None, "message_id": None}
        after_commit(using, partial(send_robust, signal, sender, **facts))


def send_released_after_commit(
    using: str, released: Iterable[Released], *, sender: type[Any], now: int, reason: str
) -> None:
    """Report messages whose lease ended before they were settled: abandoned or dead letters."""
    for message in released:
        text = f"delivery {message.delivery_count}: {reason}"
        if message.state == State.DEAD_LETTERED:
            send_dead_letter_after_commit(
                using, message, sender, reason="MaxDeliveryCountExceeded", description=text
            )
        else:
            send_after_commit(
                using,
                message_abandoned,
                message,
                sender=sender,
                content_type=message.content_type,
                visible_at=moment(message.visible_at if message.state == State.SCHEDULED else now),
                error=text,
                requested=False,
            )
    notify_after_commit(connections[using])


def send_dead_letter_after_commit(
    using: str, message: Released, sender: type[Any], *, reason: str, description: str
) -> None:
    """Report a message that a sweep or an operator made a dead letter."""
    # A limit per key makes a visitor's surplus calls expire. `health` reports repeated expiry.
    is_expected = reason not in FAULTS or not (message.delivery_count or reason == COST_TOO_HIGH)
    failed = FailedTask(using, message.id, reason, description, is_expected=is_expected)
    after_commit(using, partial(send_dead_letter_now, message, failed, sender=sender))


def send_dead_letter_now(message: Message | Released, failed: FailedTask, **facts: Any) -> None:
    """Report a dead letter to the extension of its task, if it is one, and then send the signal."""
    extension = extension_for(message.content_type)
    is_logged = extension is not None and call_guarded(
        partial(extension.report_failure, failed), partial(_log_unreported, failed)
    )
    send_now(
        failed.using,
        message_dead_lettered,
        message,
        content_type=message.content_type,
        reason=failed.reason,
        description=failed.description,
        exception=failed.exception,
        is_logged=is_logged,
        is_expected=failed.is_expected,
        is_summarized=failed.is_summarized,
        **facts,
    )


def _log_unreported(failed: FailedTask, error: BaseException) -> bool:
    logger.error("an error occurred in the report of failed task #%s", failed.id, exc_info=error)
    return False
