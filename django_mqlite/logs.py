"""Logging of workers, and a filter that adds the current message to log records."""

import logging
import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from contextvars import ContextVar
from io import TextIOWrapper
from itertools import count
from traceback import format_exception
from typing import TYPE_CHECKING, Any, NamedTuple
from weakref import ref

from django.conf import settings
from django.dispatch import Signal
from django.utils.log import AdminEmailHandler, RequireDebugTrue

from .extensions import features
from .message import CELERY, TASK
from .message.mail import is_mail_queue
from .utils.error_text import ErrorTooLarge, formattable, storable
from .utils.expansion import ValueTooLarge
from .utils.formatting import printable
from .utils.log_patches import is_logging_patched
from .utils.tracebacks import format_task_error, task_exc_info

if TYPE_CHECKING:
    from .models import Message


class CurrentMessage(NamedTuple):
    """The message that is being handled in this thread or task."""

    queue: str | None = None
    id: int | None = None
    message_id: str | None = None
    reference: ref[Message] | None = None
    """A weak reference, because a context can outlive its delivery and would keep the body."""
    number: int = 0
    """The number of deliveries that this process has started before."""


def log_fields(message: Message | CurrentMessage) -> dict[str, object]:
    """Return the attributes for a log record about the message, with control characters escaped."""
    message_id = message.message_id and printable(message.message_id)
    return {"queue": message.queue, "id": message.id, "message_id": message_id}


def result_id_of(message: Any) -> str | None:
    """Return the id of the result of a task's message or row; None for a plain message."""
    if message.content_type == CELERY:
        return getattr(message, "correlation_id", None) or message.message_id or ""
    return message.message_id or "" if message.content_type == TASK else None


def task_suffix(task: str | None, result_id: str | None) -> str:
    """Return what follows "message #7 of orders" in a log line: any task, and its result id."""
    if result_id is None:
        return ""
    return printable(f" ({task}, id={result_id})" if result_id else f" ({task})")


def log_name(message: Message) -> str:
    """Return "message #7 of orders", or "task #7 of default" with the task and its result id."""
    other = "mail" if is_mail_queue(message.queue) else "message"
    noun = other if result_id_of(message) is None else "task"
    if members := getattr(getattr(message, "delivery", None), "members", ()):
        noun = f"the list of {len(members):,} that begins with {noun}"
    return f"{noun} #{message.pk} of {queue_and_task(message)}"


def queue_and_task(message: Message) -> str:
    """Return the message's queue for a log line, followed by task_suffix()."""
    return message.queue + task_suffix(message.subject, result_id_of(message))


current_message: ContextVar[CurrentMessage | None] = ContextVar("current_message", default=None)

_deliveries = count()


def set_current_message(message: Message) -> None:
    """Mark the current context as that of the message's delivery."""
    current_message.set(
        CurrentMessage(
            message.queue, message.id, message.message_id, ref(message), next(_deliveries)
        )
    )


class MessageFilter(logging.Filter):
    """Add `queue`, `id` and `message_id` of the current message to every record.

    They are None outside a handler. No record is dropped. Add the filter to LOGGING,
    `{"filters": {"mqlite": {"()": "django_mqlite.logs.MessageFilter"}}, …}`, and in the log
    handlers whose format shows these attributes.
    """

    def filter(self, record: logging.LogRecord) -> bool:
        message = current_message.get() or CurrentMessage()
        for name, value in log_fields(message).items():
            if not hasattr(record, name):
                setattr(record, name, value)
        return True


TASK_LOGGERS = ("django.tasks", "django_tasks", "django_mqlite.tasks")
"""The loggers that name a task by its message id and its subject, which any sender can choose."""

OWN_LOGGERS = [
    f"django_mqlite{name}" for name in ("", ".admin", ".client", ".health", ".http", ".worker")
]


def filter_own_logs() -> None:
    """Escape control characters in the package's tracebacks, and limit the mails about them."""
    for name in OWN_LOGGERS:
        logging.getLogger(name).addFilter(_escape_traceback)
    for log_filter in _TASK_FILTERS:
        logging.getLogger("django_mqlite.tasks").addFilter(log_filter)
    for name in ("django_mqlite.tasks", *OWN_LOGGERS):
        logging.getLogger(name).addFilter(_prepare_mail_handlers)


def filter_task_logs() -> None:
    """Do the same for Django's loggers. Only a process that runs or fails a task needs that."""
    for name in TASK_LOGGERS:
        for log_filter in _TASK_FILTERS:
            logging.getLogger(name).addFilter(log_filter)
    _dispatch_logger.addFilter(_limit_traceback)
    _add_mail_filters(*TASK_LOGGERS, CELERY_LOGGER, "django.db.backends.base")


def filter_worker_logs(using: str) -> None:
    """Call filter_task_logs(), and limit the mails about the errors that the frameworks log."""
    global _worker_database
    _worker_database = using
    filter_task_logs()


_worker_database: str | None = None
_is_sending = ContextVar("is_sending", default=False)
_dispatch_logger = logging.getLogger("django.dispatch")

FRAMEWORKS = ("asyncio", "celery", "django", "django_tasks", "kombu")


def send_robust(signal: Signal, sender: object, **named: Any) -> None:
    """Send a signal. The errors of its receivers are logged, and mailed at most once an hour."""
    _dispatch_logger.addFilter(_prepare_mail_handlers)
    token = _is_sending.set(True)
    try:
        signal.send_robust(sender, **named)
    finally:
        _is_sending.reset(token)


reported_failure: ContextVar[tuple[BaseException, int] | None]
reported_failure = ContextVar("reported_failure", default=None)
"""The exception for which task_finished is being sent, and the level at which to log it."""

CELERY_LOGGER = "celery.app.trace"


def mail_handlers(name: str) -> list[logging.Handler]:
    """Return the handlers that mail the admins, among those of the logger and its parents."""
    return [h for h in _handlers_of(logging.getLogger(name)) if isinstance(h, AdminEmailHandler)]


def _add_mail_filters(*names: str) -> None:
    for name in names:
        for handler in mail_handlers(name):
            if not any(isinstance(existing, MailFilter) for existing in handler.filters):
                handler.filters.insert(0, MailFilter(handler))  # before a rate limit counts them


def _prepare_mail_handlers(record: logging.LogRecord) -> bool:
    """Add the filters on the first error, because the project can replace handlers at any time."""
    if record.levelno == logging.ERROR and _is_about_calls(record):
        _add_mail_filters(record.name)
    return True


class MailFilter:
    """Keep a mail handler from sending one mail for each call."""

    def __init__(self, handler: logging.Handler) -> None:
        self._handler = handler

    def filter(self, record: logging.LogRecord) -> bool:
        if record.levelno != logging.ERROR or hasattr(record, "is_alert_mail"):
            return True
        if _is_mailed_by_workers(record):
            return False
        if not _is_about_calls(record):
            return True
        return features.mail_error(self._handler, record, _worker_database)


def _is_mailed_by_workers(record: logging.LogRecord) -> bool:
    """Return whether the record is an alert, or the failure of a call."""
    if record.name in TASK_LOGGERS:
        return reported_failure.get() is not None
    if record.name == CELERY_LOGGER and hasattr(record, "data") and current_message.get():
        return not sys.modules["celery"].current_task.request.is_eager  # it leaves no dead letter
    is_dead_letter = record.name == "django_mqlite" and hasattr(record, "reason")
    return is_dead_letter or record.name == "django_mqlite.health"


def _is_about_calls(record: logging.LogRecord) -> bool:
    """Return whether the package has logged the record, or a framework that it has called.

    The errors of requests are not, nor what the project logs itself, often to the logger `django`.
    """
    package = record.name.partition(".")[0]
    if package not in FRAMEWORKS or record.name == "django" or hasattr(record, "request"):
        return package == "django_mqlite"
    return bool(_worker_database or _is_sending.get() or current_message.get())


def _lower_expected_failure(record: logging.LogRecord) -> bool:
    """Give the framework's error the level of the failure that is being reported."""
    error, level = reported_failure.get() or (None, logging.ERROR)
    if record.levelno != logging.ERROR or level == logging.ERROR or error is not sys.exception():
        return True
    record.levelno, record.levelname = level, logging.getLevelName(level)
    return logging.getLogger(record.name).isEnabledFor(level)


def _begin_at_task(record: logging.LogRecord) -> bool:
    with suppress(Exception):  # as in _escape_traceback()
        if record.exc_info and (error := record.exc_info[1]) is not None:
            record.exc_info = task_exc_info(error)
    return True


def _escape_arguments(record: logging.LogRecord) -> bool:
    """Replace the texts and errors among the arguments that have control characters."""
    if isinstance(record.args, tuple):
        with suppress(Exception):  # as in _escape_traceback()
            values = (formattable(v) if isinstance(v, Exception) else v for v in record.args)
            record.args = tuple(
                printable(str(value))
                if isinstance(value, str | Exception) and not str(value).isprintable()
                else value
                for value in values
            )
    return True


def _escape_traceback(record: logging.LogRecord) -> bool:
    """Format the traceback in advance if it needs escaping, or a cause begins in the worker.

    `extra={"mqlite_traceback": …}` passes one as text, for an exception of another process.
    """
    if text := vars(record).pop("mqlite_traceback", None):
        record.exc_text = text
    elif record.exc_info and not _replace_if_too_large(record):
        with suppress(Exception):  # errors are foreign code; the log handler reports it
            parts = format_exception(*record.exc_info)
            error = record.exc_info[1] if record.name in TASK_LOGGERS else None
            shown = parts if error is None else format_task_error(error)
            if (escaped := escaped_traceback(shown)) != "".join(parts).rstrip():
                record.exc_text = escaped
    return True


def _limit_traceback(record: logging.LogRecord) -> bool:
    """Filter the error of a signal receiver, whose context may be the error of a task."""
    _replace_if_too_large(record)
    return True


def _replace_if_too_large(record: logging.LogRecord) -> bool:
    """Pass the frames only as text: Django's mail to ADMINS would format their variables."""
    if not record.exc_info or (error := record.exc_info[1]) is None:
        return False
    with suppress(Exception):  # as in _escape_traceback()
        if _is_about_size(shown := formattable(error)):
            record.exc_text = escaped_traceback(format_exception(shown))
            record.exc_info = type(shown), ErrorTooLarge(storable(shown)), None
            return True
    return False


def _is_about_size(error: BaseException | None) -> bool:
    seen = set()
    while error is not None and id(error) not in seen:
        if isinstance(error, ErrorTooLarge | ValueTooLarge):
            return True
        seen.add(id(error))
        error = error.__cause__ or error.__context__
    return False


def escaped_traceback(parts: list[str]) -> str:
    """Join the result of format_exception(), with control characters escaped."""
    return "".join(
        "\n".join(map(printable, part.split("\n")))
        if part[0].isspace()  # a frame, or the sentence between two errors
        else printable(part[:-1]) + "\n"
        for part in parts
    ).rstrip()


def is_logged(logger: logging.Logger, level: int) -> bool:
    """Return whether a record of this level may be written, or seen by the project's code.

    The level is not enough: by default, Django's loggers create INFO records and discard them in a
    filter unless DEBUG is on.
    """
    if not logger.isEnabledFor(level):
        return False
    if type(logger) is not logging.Logger or logger.filters not in (_TASK_FILTERS, []):
        return True
    has_handlers = False
    current: logging.Logger | None = logger
    while current is not None:
        for handler in current.handlers:
            if level >= handler.level and not _is_silent_console(handler):
                return True
            has_handlers = True
        current = current.parent if current.propagate else None
    return not has_handlers or is_logging_patched()


_TASK_FILTERS = [_begin_at_task, _escape_traceback, _escape_arguments, _lower_expected_failure]


def _is_silent_console(handler: logging.Handler) -> bool:
    """Return whether this is a handler like Django's `console`, and DEBUG is off."""
    if type(handler) is not logging.StreamHandler or not (filters := handler.filters):
        return False
    return type(filters[0]) is RequireDebugTrue and not settings.DEBUG


def framework_prints_traceback() -> bool:
    """Return whether the tasks framework logs a failed task wherever this package's errors go.

    Django discards that record unless DEBUG is on.
    """
    loaded = (name for name in ("django.tasks", "django_tasks") if f"{name}.signals" in sys.modules)
    unfiltered = (name for name in loaded if {*logging.getLogger(name).filters} <= {*_TASK_FILTERS})
    outputs = {output for name in unfiltered for output in _outputs_of_errors(name)}
    return outputs.issuperset(_outputs_of_errors("django_mqlite"))


def _outputs_of_errors(name: str) -> Iterator[object]:
    """Yield the handlers that write the logger's errors, and "console" for those that print."""
    logger = logging.getLogger(name)
    if logger.isEnabledFor(logging.ERROR):
        for handler in _handlers_of(logger) or filter(None, [logging.lastResort]):
            if handler.level <= logging.ERROR and not _is_silent_console(handler):
                is_console = getattr(handler, "stream", None) in (sys.stdout, sys.stderr)
                yield "console" if is_console else handler


def _handlers_of(logger: logging.Logger) -> list[logging.Handler]:
    inherited = _handlers_of(logger.parent) if logger.propagate and logger.parent else []
    return [*logger.handlers, *inherited]


FORMATTER = logging.Formatter("%(asctime)s %(levelname)s %(message)s")


def configure_default_logging() -> None:
    """Log to standard error, unless the project has configured a handler.

    A worker that prints nothing looks dead. The lines that Python and Django print by default get
    the same format. Calling this again changes nothing.
    """
    enable_loggers()
    logger = logging.getLogger("django_mqlite")
    if logger.hasHandlers():
        return
    logger.addHandler(stderr_handler())
    logger.setLevel(logger.level or logging.INFO)
    consoles = filter(_is_debug_console, logging.getLogger("django").handlers)
    for handler in (logging.lastResort, *consoles):
        if handler is not None and handler.formatter is None:
            handler.setFormatter(FORMATTER)


def _is_debug_console(handler: logging.Handler) -> bool:
    return any(type(condition) is RequireDebugTrue for condition in handler.filters)


def stderr_handler() -> logging.Handler:
    """Return the handler for a logger that the project has not configured."""
    handler = logging.StreamHandler()
    handler.setFormatter(FORMATTER)
    handler.addFilter(_escape_traceback)
    return handler


def enable_loggers() -> None:
    """Undo `disable_existing_loggers` for the package, which the settings may have imported."""
    for name in logging.root.manager.loggerDict.copy():
        if name.partition(".")[0] == "django_mqlite":
            logging.getLogger(name).disabled = False


def prepare_stdout() -> None:
    """Let print() write each line at once, and escape what the output cannot encode."""
    if isinstance(sys.stdout, TextIOWrapper):
        with suppress(OSError):  # it flushes, and the output may be gone
            sys.stdout.reconfigure(line_buffering=True, errors="backslashreplace")


def flush_sentry() -> None:
    """Send Sentry's waiting events, because a fork or an immediate exit skips `atexit`."""
    if sentry := sys.modules.get("sentry_sdk"):
        sentry.flush()


def flush_streams() -> None:
    """Flush stdout and stderr before the process exits; discard what cannot be written.

    Otherwise, a reader that has ended or a full disk would change the exit code.
    """
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except OSError:
            os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())
