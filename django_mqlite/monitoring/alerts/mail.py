"""Mail an alert through the project's AdminEmailHandlers, which would usually hide a failure."""

import logging
from concurrent.futures import Future
from threading import Event
from typing import Any

from django.core import mail
from django.utils.log import AdminEmailHandler
from django.utils.module_loading import import_string

from ..health.project import mail_handlers

HANDOVER_TIMEOUT = 2.0
"""Seconds for a subclass to start sending in another thread. Otherwise, it has its own channel."""


class StrictHandler(AdminEmailHandler):
    """A handler for a single record, which raises the error of the mail backend."""

    def deliver(self, record: logging.LogRecord) -> None:
        self.include_html = False  # the HTML part would have only the subject
        self._sending, self._result = Event(), Future[None]()
        self.emit(record)  # handle() would hold a lock that the process needs to exit
        if self._sending.wait(HANDOVER_TIMEOUT):
            self._result.result()

    def send_mail(self, subject: Any, message: Any, *args: Any, **kwargs: Any) -> None:
        self._sending.set()
        try:
            html = kwargs.get("html_message")
            mail.mail_admins(subject, message, html_message=html, **self._backend_options())
        except Exception as error:  # noqa: BLE001 - deliver() raises it
            self._result.set_exception(error)
        else:
            self._result.set_result(None)

    def _backend_options(self) -> dict[str, Any]:
        if connect := getattr(self, "connection", None):  # before Django 6.1
            connection = connect()
            connection.fail_silently = False
            return {"connection": connection}
        if self.email_backend:
            return {"connection": import_string(self.email_backend)()}
        return {"using": vars(self).get("using")}


def _strict_class(kind: type) -> type[StrictHandler]:
    """Return a class in which the project's `super().send_mail()` reaches StrictHandler."""
    if kind is AdminEmailHandler:
        return StrictHandler
    return type(kind.__name__, (kind, StrictHandler), {})


def _strict_copy(handler: logging.Handler) -> StrictHandler:
    strict = object.__new__(_strict_class(type(handler)))
    vars(strict).update(vars(handler))
    strict.filters = [condition for condition in handler.filters if condition is not _is_no_alert]
    return strict


def bypass_mail_handlers(logger: logging.Logger) -> None:
    """Keep the logger's own mail handlers from sending the alerts that mail_alert() sends."""
    for handler in mail_handlers(logger.name):
        handler.addFilter(_is_no_alert)


def _is_no_alert(record: logging.LogRecord) -> bool:
    return (record.name, record.levelno) != ("django_mqlite.health", logging.ERROR)


def mail_alert(logger: logging.Logger, record: logging.LogRecord) -> None:
    """Use the logger's mail handlers, or else Django's. If all of them fail, raise the error."""
    if not (logger.isEnabledFor(record.levelno) and logger.filter(record)):
        return
    own = mail_handlers(logger.name)
    handlers = [h for h in own if h.level <= record.levelno] if own else mail_handlers("django")
    copies = [handler for handler in map(_strict_copy, handlers) if handler.filter(record)]
    errors = []
    for handler in copies:
        try:
            handler.deliver(record)
        except Exception as error:  # noqa: BLE001 - the project's mail backend
            errors.append(error)
    if errors and len(errors) == len(copies):  # otherwise, a retry would repeat a mail
        raise errors[0]
