"""Add each log record to the log of the attempt in whose context it was made.

A log handler could not do that: it would miss the loggers that do not propagate, and its presence
would turn off Python's last resort and `logging.basicConfig()`.
"""

import logging
import re
from collections.abc import Callable
from contextvars import ContextVar
from functools import cache, partial
from typing import Any

from ...logs import current_message
from ...message.attempt_logs import MAX_LINE, MAX_NAME, Line
from ...message.mail import MAIL
from ...queue.delivery.state import Delivery
from ...utils.error_text import describe_error, is_error, is_too_large, text_of
from ...utils.foreign_code import call_guarded
from ...utils.log_patches import capturing, part_of_logging

TRACERS = ("django.tasks", "django_tasks", "celery.app.trace", "celery.worker.strategy")
"""The loggers that announce the start and the end of each task, which a call's page shows."""

TRACEBACK = "Traceback (most recent call last)"

COLOR = re.compile(r"\x1b\[[0-9;]*m")

_outputs: ContextVar[list[str] | None] = ContextVar("log_outputs", default=None)
"""The texts that handlers have made of the record that is being handled."""

listeners: list[Callable[[Delivery], object]] = []
"""The functions that are called after each line."""


@cache
def capture_logs() -> None:
    """Capture the records of this process from now on."""
    logger_class: Any = logging.Logger
    handler_class: Any = logging.Handler
    call_handlers, format_record = logger_class.callHandlers, handler_class.format

    @part_of_logging
    def call_handlers_and_capture(self: logging.Logger, record: logging.LogRecord) -> Any:
        if (current := current_message.get()) is None:
            return call_handlers(self, record)
        outputs: list[str] = []
        try:
            with _outputs.set(outputs):
                return call_handlers(self, record)
        finally:  # afterwards, because a handler may remove secrets from the text
            call_guarded(partial(_capture, current.reference, record, outputs), lambda error: None)

    @part_of_logging
    def format_and_note(self: logging.Handler, record: logging.LogRecord) -> Any:
        output = format_record(self, record)
        if (outputs := _outputs.get()) is not None and isinstance(output, str):
            outputs.append(output)
        return output

    capturing[:] = call_handlers_and_capture, call_handlers
    logger_class.callHandlers, handler_class.format = call_handlers_and_capture, format_and_note


def _capture(reference: Any, record: logging.LogRecord, outputs: list[str]) -> None:
    message = reference()
    if message is None or message.delivery.has_ended or record.name in TRACERS:
        return
    if message.content_type == MAIL:  # a mail backend may log the body, which nobody may see
        return
    level, name = str(record.levelname)[:MAX_NAME], str(record.name)[:MAX_NAME]
    text, recorder = _shortened(_text_of(record, outputs)), message.delivery.start_log()
    recorder.add(Line(next(recorder.numbers), int(record.created * 1_000), level, name, text))
    for listener in listeners:
        listener(message.delivery)


def _text_of(record: logging.LogRecord, outputs: list[str]) -> str:
    """Return the message with any traceback, unless a handler has written them differently.

    Then return the output of that handler, whose formatter or filter may have removed a secret.
    """
    text = vars(record).get("message")  # reused, because `__str__` may be slow or run a query
    if not isinstance(text, str):
        text = call_guarded(partial(_message_of, record), partial(_unformatted, record))
    error = record.exc_info[1] if isinstance(record.exc_info, tuple) else None
    trace = record.exc_text or (is_error(error) and describe_error(error).traceback)
    trace = (trace or "").rstrip("\n")
    for output in outputs:
        if text not in output or (TRACEBACK in output and trace not in output):
            return COLOR.sub("", str.__str__(output))
    return "\n".join(filter(None, (str.__str__(text), trace, record.stack_info)))


def _message_of(record: logging.LogRecord) -> str:
    if record.args and is_too_large(record.args):
        raise OverflowError
    return record.getMessage()


def _unformatted(record: logging.LogRecord, error: BaseException) -> str:
    return f"{text_of(record.msg)} <formatting it raised {type(error).__name__}>"


def _shortened(text: str) -> str:
    """Keep both ends of a long text: a traceback ends with its error."""
    if len(text) <= MAX_LINE:
        return text
    half = MAX_LINE // 2 - 25
    return f"{text[:half]} … {len(text) - 2 * half:,} characters … {text[-half:]}"
