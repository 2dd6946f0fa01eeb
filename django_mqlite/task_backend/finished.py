"""Send `task_finished` for a task whose success or failure has been committed."""

import logging
import sys
from collections.abc import Callable, Sequence
from functools import partial
from threading import Thread
from typing import TYPE_CHECKING

from django.db import InterfaceError, OperationalError, connections

from ..exceptions import DeadLettered, Discarded
from ..extensions.base import FailedTask
from ..logs import filter_task_logs, framework_prints_traceback, reported_failure
from ..queue.support.base import get_model
from ..task_facts import NotATask
from ..timing import moment, now_ms
from ..types import State
from ..utils.foreign_code import get_logger, run_guarded
from ..utils.task_terms import name_for_task, signalled_text_for_task
from .compat import UnknownTask, is_observed, logs_finished_tasks, send_signal
from .from_messages import result_of, shared_backend

if TYPE_CHECKING:
    from ..models import Message

logger = get_logger("django_mqlite.tasks")


class NotCompleted(DeadLettered):
    """The error that the framework logs for a task that has failed without raising one."""


def send_succeeded(messages: Sequence[Message]) -> None:
    """Send task_finished for these completed messages."""
    if is_observed("task_finished"):
        for message in messages:
            run_guarded(partial(_send, message))


def report_failure(failed: FailedTask) -> bool:
    """Send task_finished for a dead letter; return whether that has put an error into our log."""
    if failed.is_summarized and not is_observed("task_finished", logging.DEBUG):
        return False
    if (letter := _letter_of(failed)) is None:
        return False
    filter_task_logs()
    exception = failed.exception
    if exception is None:  # a log that expects an exception would report "NoneType: None"
        kind = Discarded if failed.reason == "Discarded" else NotCompleted
        cause = signalled_text_for_task(failed.description, letter.delivery_count)
        exception = kind(f"{name_for_task(failed.reason or '')}: {cause}")
    level = logging.WARNING if failed.is_expected else logging.ERROR
    send = partial(_send, letter, exception, level=logging.DEBUG if failed.is_summarized else level)
    if (letter.subject or "").rpartition(".")[0] in sys.modules:
        return send() and logs_finished_tasks() and framework_prints_traceback()
    # The import could block the thread that settles messages.
    Thread(target=_send_in_thread, args=[send], name="mqlite-task-finished", daemon=True).start()
    return False


def _letter_of(failed: FailedTask) -> Message | None:
    """Return the message as its failure has left it.

    It is rebuilt if someone has retried or deleted it since, or if this thread cannot connect.
    After a sweep or an operator, only the row is available for that.
    """
    letter = failed.letter
    stored: Message | None = None
    try:
        stored = get_model("Message").unscoped.using(failed.using).filter(pk=failed.id).first()
    except InterfaceError, OperationalError:
        if letter is None:
            raise
    is_dead = stored is not None and stored.state == State.DEAD_LETTERED
    if stored and is_dead and (letter is None or letter.finished_at == stored.finished_at):
        return stored
    if (letter := letter or stored) is None:
        return None
    if letter is stored:
        letter.finished_at = moment(now_ms())
    letter.state, letter.result = State.DEAD_LETTERED, None
    letter.dead_letter_reason, letter.dead_letter_description = failed.reason, failed.description
    return letter


def _send_in_thread(send: Callable[[], bool]) -> None:
    try:
        send()
    finally:
        connections.close_all()


def _send(
    message: Message, exception: BaseException | None = None, *, level: int = logging.ERROR
) -> bool:
    """Send the signal; return False and log why if the task has no TaskResult in this code.

    Send it while the task's exception is being handled, like the framework's own backends, because
    the framework's log takes the traceback from there.
    """
    try:
        result = result_of(message)
    except (UnknownTask, NotATask) as error:
        logger.warning("task_finished is not sent for task #%s: %s", message.pk, error)
        return False
    except Exception:  # other actions after this commit must still run
        logger.exception("task_finished is not sent for task #%s", message.pk)
        return False
    object.__setattr__(result, "_finished", message)
    sender = type(shared_backend(result.backend))
    send = partial(send_signal, "task_finished", sender, result)
    try:
        if exception is not None:
            raise exception
    except BaseException as error:  # noqa: BLE001 - only `exception` is raised here
        _, _, traceback = sys.exc_info()
        error.with_traceback(traceback and traceback.tb_next)  # without the frame of this function
        token = reported_failure.set((error, level))
        try:
            send()
        finally:
            reported_failure.reset(token)
    else:
        send()
    return True
