"""Mail an alert through the project's AdminEmailHandlers, which would usually hide a failure."""

import logging
from concurrent.futures import Future
from threading import Event
from typing import Any

from django.conf import settings
from django.core import mail
from django.utils.log import AdminEmailHandler
from django.utils.module_loading import import_string

from ...extensions.mail import has_sent_nothing, is_sending_alert
from ...logs import mail_handlers

HANDOVER_TIMEOUT = 2.0
"""Seconds for a subclass to start sending in another thread. Otherwise, it has its own channel."""


def mail_alert(logger: logging.Logger, subject: str, text: str, **attributes: str) -> bool:
    """Use the logger's mail handlers, or else Django's; return False if none wants the record.

    Raises the first error if all of them fail. Otherwise, a retry would repeat a mail.
    """
    record = logger.makeRecord(logger.name, logging.ERROR, __file__, 0, subject, (), None)
    vars(record).update(attributes, stack_info=f"\n{text}", is_alert_mail=True)
    if not (logger.isEnabledFor(record.levelno) and _passes(logger, record)):
        return False
    own = mail_handlers(logger.name)
    handlers = [h for h in own if h.level <= record.levelno] if own else mail_handlers("django")
    errors = [emit(handler, record) for handler in handlers if _passes(handler, record)]
    if errors and errors[0] and None not in errors:
        raise errors[0]
    return bool(errors)


def _passes(filters: logging.Filterer, record: logging.LogRecord) -> bool:
    try:
        return bool(filters.filter(record))
    except Exception:  # noqa: BLE001 - a rate limit may need the failed database
        return True


def emit(handler: logging.Handler, record: logging.LogRecord) -> Exception | None:
    """Return the error that has prevented the mail, if there is one.

    Projects override send_mail(), so their class runs between StrictOptions and StrictSender.
    """
    sending, outcome = Event(), Future[Exception | None]()
    own = () if type(handler) is AdminEmailHandler else (type(handler),)
    attributes = {"mqlite_sending": sending, "mqlite_outcome": outcome, "mqlite_record": record}
    strict: Any = object.__new__(type("Strict", (StrictOptions, *own, StrictSender), attributes))
    strict.__dict__ = vars(handler)
    try:
        strict.emit(record)  # handle() would hold a lock that the process needs to exit
    except Exception as error:  # noqa: BLE001 - the project's code
        if not sending.is_set():
            return error
        handler.handleError(record)
    return outcome.result() if sending.wait(HANDOVER_TIMEOUT) else None


class StrictOptions(AdminEmailHandler):
    """The arguments for a subclass that sends the mail itself."""

    mqlite_record: logging.LogRecord

    def send_mail(self, *args: Any, **kwargs: Any) -> None:
        if "fail_silently" in kwargs:
            kwargs["fail_silently"] = False
        if "html_message" in kwargs and not self.mqlite_record.exc_info:
            kwargs["html_message"] = None  # it would have only the subject
        super().send_mail(*args, **kwargs)


class StrictSender(AdminEmailHandler):
    """A replacement for Django's send_mail(), which reports its outcome from any thread."""

    mqlite_sending: Event
    mqlite_outcome: Future[Exception | None]

    def send_mail(self, subject: Any, message: Any, *args: Any, **kwargs: Any) -> None:
        self.mqlite_sending.set()
        try:
            with is_sending_alert.set(True):
                mail_admins(self, subject, message, kwargs.get("html_message"))
        except Exception as error:  # noqa: BLE001 - the project's mail backend
            self.mqlite_outcome.set_result(error)
        else:
            self.mqlite_outcome.set_result(None)


def mail_admins(handler: Any, subject: str, text: str, html: str | None) -> None:
    """Send the same mail as Django's function of this name, which ignores the backend's answer."""
    admins: Any = settings.ADMINS
    to = [admin[1] if isinstance(admin, list | tuple) else admin for admin in admins]
    subject = f"{settings.EMAIL_SUBJECT_PREFIX}{subject}"
    email = mail.EmailMultiAlternatives(subject, text, settings.SERVER_EMAIL, to)
    if html:
        email.attach_alternative(html, "text/html")
    if to and has_sent_nothing(backend := _backend_of(handler), backend.send_messages([email])):
        raise RuntimeError("the email backend has sent nothing")


def _backend_of(handler: Any) -> Any:
    if handler.email_backend:
        return import_string(handler.email_backend)()
    return vars(mail)["mailers"][handler.using or "default"]
