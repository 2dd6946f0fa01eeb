"""The email backend, which stores mail in the caller's transaction."""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Iterable
from contextlib import nullcontext
from email.utils import unquote
from inspect import currentframe
from traceback import walk_stack
from typing import Any

from django.core import mail
from django.core.exceptions import ImproperlyConfigured
from django.core.mail import EmailMessage
from django.core.mail.backends.base import BaseEmailBackend
from django.db import Error, transaction
from django.utils.module_loading import import_string

from ..exceptions import MqliteError, PriorityRefused
from ..extensions.mail import MAIL_BACKEND, is_sending_alert, uses_mail
from ..extensions.tasks import extension_for
from ..libsql import OutcomeUnknown
from ..message.mail import MAIL, MAIL_QUEUE, MAIL_SUBJECT, read_envelope
from ..shortcuts import enqueue_many, message_manager
from ..types import NewMessage
from ..utils.foreign_code import get_logger
from ..utils.formatting import printable
from ..utils.loop_marks import without_mark
from ..utils.validation import MAX_TEXT
from .mailers import (
    PRIORITY,
    QUEUE,
    ROUTING,
    QueueingBackend,
    checked_priority,
    checked_queue,
    configured_options,
    real_backend,
)
from .stored import StoredEmail, body_of, credentials_of

logger = get_logger("django_mqlite")

PRE_SEND = "anymail.signals.pre_send"

MANY = 10
"""The mails of a call with more than this number also yield to those of smaller calls."""


class EmailBackend(QueueingBackend):
    """Store each mail in the caller's transaction; a worker sends it through the real backend.

    A mail is sent at once instead if it is an error report, if the caller is an event loop, or if
    the real backend needs a password or another option from the caller, which must not be stored.
    """

    def __init__(
        self, fail_silently: bool = False, *, alias: str | None = None, **options: Any
    ) -> None:
        super().__init__()
        self.alias, self.fail_silently = alias, fail_silently
        configured = configured_options(alias)
        self._overrides = {
            name: value
            for name, value in options.items()
            if value not in (None, configured.get(name))
        }
        self._options = configured | self._overrides
        is_direct = any(name not in ROUTING and name[0] != "_" for name in self._overrides)
        self._direct = self._real_backend() if is_direct else None

    def _real_backend(self) -> BaseEmailBackend:
        # The overrides include Django's `_ignore_unknown_kwargs`, so locmem accepts this option.
        silence = {"fail_silently": True} if self.fail_silently else {}
        return real_backend(self.alias, self._overrides | silence)

    def open(self) -> bool | None:
        return self._direct.open() if self._direct else False

    def close(self) -> None:
        if self._direct:
            self._direct.close()

    @without_mark
    def send_messages(self, email_messages: Iterable[EmailMessage]) -> int:
        """Queue all of the mails or none; return their number."""
        emails = [email for email in email_messages or () if email.recipients()]
        if not emails:
            return 0
        if any(isinstance(email, StoredEmail) for email in emails):
            raise ImproperlyConfigured(f"The real backend must not send through {MAIL_BACKEND}.")
        if self._direct or _must_bypass_queue() or any(map(self._needs_credential, emails)):
            return (self._direct or self._real_backend()).send_messages(emails)
        return self._enqueue(emails)

    def _needs_credential(self, email: EmailMessage) -> bool:
        """Return whether the real backend may read an attribute that must not be stored."""
        package = self._options["backend"].partition(".")[0]
        if package in ("django", "django_ses"):
            return False
        names = credentials_of(email)
        if names and package == "anymail" and not import_string(PRE_SEND).receivers:
            names = [name for name in names if name == "esp_extra"]
        if names:
            logger.warning("a mail bypasses the queue, because its %r has a credential", names[0])
        return bool(names)

    def _enqueue(self, emails: list[EmailMessage]) -> int:
        if extension_for(MAIL) is None and not uses_mail():
            raise ImproperlyConfigured(
                f"No worker would send this mail, because the settings do not name {MAIL_BACKEND}. "
                "To use it indirectly, set MQLITE['MAIL_BACKEND'] to the real backend."
            )
        by_queue = defaultdict(list)
        for email in emails:
            message = new_mail(
                checked_queue(self._choice(email, QUEUE)), body_of(email, self.alias)
            )
            chosen = self._choice(email, PRIORITY)
            priority = None if chosen is None else checked_priority(chosen)
            by_queue[message.queue].append((message, priority))
        default = 0 if len(emails) == 1 else -1 if len(emails) <= MANY else -2
        try:
            database = message_manager(None).database
            with transaction.atomic(database) if len(by_queue) > 1 else nullcontext():
                return sum(_store(queue, by_queue[queue], default) for queue in sorted(by_queue))
        except (Error, MqliteError) as error:
            if not self.fail_silently:
                raise
            outcome = "may not have been" if isinstance(error, OutcomeUnknown) else "was not"
            # Only the class, because the text of a database error can quote the row.
            logger.error("mail with fail_silently %s queued: %s", outcome, type(error).__name__)
            return 0

    def _choice(self, email: EmailMessage, name: str) -> object:
        """Return the mail's queue or priority, or else that of the mailer, or else the default."""
        choices = (getattr(email, name, None), self._options.get(name))
        default = MAIL_QUEUE if name == QUEUE else None
        return next((choice for choice in choices if choice is not None), default)


def _store(queue: str, mails: list[tuple[NewMessage, int | None]], default: int) -> int:
    """Enqueue the messages with their priorities, or else the default; return their number."""
    messages = [new._replace(priority=default if own is None else own) for new, own in mails]
    try:
        return len(enqueue_many(queue, messages))
    except PriorityRefused:
        if not default:
            raise
    return _store(queue, mails, 0)  # a strict_fifo queue has no priorities


def new_mail(queue: str, body: bytes) -> NewMessage:
    """Return the message for a mail. Its subject is logged, and so is not that of the mail."""
    message_id = printable(unquote(read_envelope(body)["message_id"]))[:MAX_TEXT]
    return NewMessage(queue, body, MAIL, subject=MAIL_SUBJECT, correlation_id=message_id or None)


def _must_bypass_queue() -> bool:
    # An error report must survive a rollback and an outage of the database. In the queue, the
    # report about a failed mail could also fail, and cause the next report.
    if is_sending_alert.get() or _is_error_report():
        return True
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    logger.warning(
        "a mail bypasses the queue, because Django allows no query in an event loop; use "
        "`await sync_to_async(send_mail)(…)`"
    )
    return True


def _is_error_report() -> bool:
    """Return whether the caller is Django's mail_admins() or a log handler.

    Only the stack shows that: both pass an ordinary mail to the project's ordinary mailer.
    """
    return any(
        frame.f_globals is vars(logging)
        or (frame.f_globals is vars(mail) and frame.f_code.co_name == "mail_admins")
        for frame, _ in walk_stack(currentframe())
    )
