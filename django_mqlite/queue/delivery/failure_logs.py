"""The log records of failed deliveries and dead letters."""

import logging
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary

from ...logs import escaped_traceback, result_id_of, task_suffix
from ...message import CELERY
from ...message.mail import is_mail_queue
from ...signals import message_abandoned, message_dead_lettered
from ...store.base.rows import Released
from ...utils.error_text import ErrorDetails, is_frame, stored_failures
from ...utils.foreign_code import get_logger
from ...utils.formatting import printable
from ...utils.task_terms import name_for_task, signalled_text_for_task

if TYPE_CHECKING:
    from ...models import Message

logger = get_logger("django_mqlite")

_logged_member: WeakKeyDictionary[object, int] = WeakKeyDictionary()
"""For the delivery of each failed list, the id of the member whose record stands for all."""


def traceback_for_log(message: Message, error: ErrorDetails | None) -> str:
    """Return the traceback as a log may show it, or "".

    That of a mail has only its frames, because the texts of its errors often quote an address.
    """
    if error is None or not error.parts:
        return ""
    if not is_mail_queue(message.queue):
        return escaped_traceback(list(error.parts))
    if error.kind.startswith("smtplib."):  # the server's reply is the cause, and not the code
        return ""
    frames = filter(is_frame, error.parts)
    return escaped_traceback(["Traceback (most recent call last):\n", *frames, f"{error.short}\n"])


def traceback_if_new(message: Message, error: ErrorDetails | None, *, counts: bool) -> str:
    """Return the traceback for a first attempt, or for the first error of its class.

    A redrive and each step of a workflow start again with the first attempt.
    """
    if error is None or not error.parts:
        return ""
    if not counts:  # such a retry stores no error, but sets `errors` to an empty list
        return traceback_for_log(message, error) if message.errors is None else ""
    is_first = message.delivery_count == 1
    classes = (failure.get("class") for failure in stored_failures(message.errors))
    return traceback_for_log(message, error) if is_first or error.kind not in classes else ""


def facts_of_list(member: Message, stand_in: Any) -> dict[str, Any]:
    """Return the facts with which the log reports the failure of a whole list only once.

    The first member that is retried reports it. Earlier ones may have been settled or discarded.
    """
    first = _logged_member.setdefault(stand_in.delivery, member.pk)
    return {"list_size": len(stand_in.delivery.members), "is_logged": member.pk != first}


def _log_extra(facts: Mapping[str, Any]) -> dict[str, Any]:
    """Return attributes for the log record. `message` is reserved by logging."""
    return {
        "queue": facts["queue"],
        "id": facts["id"],
        "message_id": _printable(facts["message_id"]),
        "delivery": facts["delivery_count"],
        "subject": _printable(facts["subject"]),
        "worker": facts["worker"],
        "mqlite_traceback": facts.get("logged_traceback"),
    }


def _printable(text: str | None) -> str | None:
    return None if text is None else printable(text)


def _cause(text: str, facts: Mapping[str, Any]) -> str:
    """Return the error of a signal; for a task, in its terms and without the delivery count."""
    if facts.get("result_id") is not None or is_mail_queue(facts["queue"]):
        text = signalled_text_for_task(text, facts["delivery_count"])
    return printable(text)


def _log_abandoned(**facts: Any) -> None:
    # While a mail server is down, all waiting mail is postponed, and the worker logs that once.
    if_requested = logging.DEBUG if is_mail_queue(facts["queue"]) else logging.INFO
    text = "message #%s of %s will be delivered again%s: %s"
    when = " as its handler requested" if facts["requested"] else ""
    if is_mail_queue(facts["queue"]):  # "delivered again" would suggest that it has arrived
        text, when = "mail #%s of %s will be retried%s: %s", ""
    if facts.get("result_id") is not None:
        text = "task #%s of %s will be retried%s: %s"
        attempt = facts["delivery_count"]
        when = " as it requested" if facts["requested"] else f" after attempt {attempt}"
    if facts.get("resumes"):
        text, when = "task #%s of %s has stopped, and will continue its loop%s: %s", ""
    if facts.get("content_type") == CELERY and not facts["requested"]:  # the next worker decides
        text = "task #%s of %s has not finished%s: %s. If it has started, it runs again only with "
        text += "acks_late or retry_on_worker_lost"
    if size := facts.get("list_size"):
        when += f", like the rest of its list of {size:,}"
    level = if_requested if facts["requested"] else logging.WARNING
    logger.log(
        logging.DEBUG if facts.get("is_logged") else level,
        text,
        facts["id"],
        facts["queue"] + task_suffix(facts["subject"], facts.get("result_id")),
        when,
        _cause(facts["error"], facts),
        extra=_log_extra(facts),
    )


def log_discarded(message: Released, description: str) -> None:
    """Log the message of a discard that has ended no other one."""
    facts = {"result_id": result_id_of(message), "worker": None, "description": description}
    _log_dead_letter(logging.WARNING, message._asdict() | facts | {"reason": "Discarded"})


def _log_dead_lettered(**facts: Any) -> None:
    if is_logged := facts.get("is_logged"):
        facts["logged_traceback"] = None
    if not facts.get("is_summarized"):
        is_warning = is_logged or facts.get("is_expected")
        _log_dead_letter(logging.WARNING if is_warning else logging.ERROR, facts)
    elif logger.isEnabledFor(logging.DEBUG):
        _log_dead_letter(logging.DEBUG, facts)


def _log_dead_letter(level: int, facts: Mapping[str, Any]) -> None:
    text, reason = "message #%s of %s is a dead letter: %s%s", facts["reason"]
    if facts.get("result_id") is not None:
        text, reason = "task #%s of %s has failed: %s%s", name_for_task(reason)
    elif is_mail_queue(facts["queue"]):
        text, reason = "mail #%s of %s has failed: %s%s", name_for_task(reason)
    cause = _cause(facts["description"], facts)
    logger.log(
        level,
        text,
        facts["id"],
        facts["queue"] + task_suffix(facts["subject"], facts.get("result_id")),
        printable(reason),
        f": {cause}" if cause else "",
        extra={**_log_extra(facts), "reason": printable(facts["reason"])},
    )


def connect_logging() -> None:
    """Connect the receivers that write log records, once the apps are ready."""
    message_abandoned.connect(_log_abandoned, dispatch_uid="django_mqlite.log")
    message_dead_lettered.connect(_log_dead_lettered, dispatch_uid="django_mqlite.log")
