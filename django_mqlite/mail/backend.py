"""The email backend, which stores mail in the caller's transaction."""

import asyncio
import json
import logging
from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import nullcontext
from email.utils import unquote
from functools import partial
from inspect import currentframe
from traceback import walk_stack
from typing import Any, NamedTuple

from django.core import mail
from django.core.exceptions import ImproperlyConfigured
from django.core.mail import EmailMessage
from django.core.mail.backends.base import BaseEmailBackend
from django.db import Error, transaction
from django.utils.module_loading import import_string

from ..conf import get_settings
from ..exceptions import MqliteError, PriorityRefused
from ..extensions.mail import MAIL_BACKEND, is_sending_alert, uses_mail
from ..extensions.tasks import extension_for
from ..handlers.middleware import with_middleware_properties
from ..libsql import OutcomeUnknown
from ..logs import current_message, log_name
from ..message.mail import LABEL_PROPERTY, MAIL, MAIL_QUEUE, MAIL_SUBJECT, read_envelope
from ..shortcuts import enqueue_many, message_manager
from ..types import NewMessage
from ..utils.foreign_code import get_logger
from ..utils.formatting import printable
from ..utils.loop_marks import without_mark
from ..utils.validation import MAX_TEXT
from .mailers import (
    LABEL,
    PRIORITY,
    QUEUE,
    ROUTING,
    QueueingBackend,
    checked_label,
    checked_priority,
    checked_queue,
    configured_options,
    real_backend,
)
from .stored import StoredEmail, body_of, credentials_of
lazy from ..queue.sending import mail_records
lazy from ..task_backend import many
lazy from . import digests, labels

logger = get_logger("django_mqlite")

PRE_SEND = "anymail.signals.pre_send"

MANY = 10
"""The mails of a call with more than this number also yield to those of smaller calls."""


class Outgoing(NamedTuple):
    message: NewMessage
    has_own_priority: bool


class EmailBackend(QueueingBackend):
    """Store each mail in the caller's transaction; a worker sends it through the real backend.

    A mail is sent at once instead if it is an error report, if the caller is an event loop, or if
    the real backend needs a password or another option from the caller, which must not be stored.

    A retried task does not store a mail again that one of its earlier attempts has stored.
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
        default = 0 if len(emails) == 1 else -1 if len(emails) <= MANY else -2
        label = labels.inherited_label() if current_message.get() else ""
        mails = [self._outgoing(email, default, label) for email in emails]
        try:
            database = message_manager(None).database
            if current_message.get() and (sender := mail_records.current_sender(database)):
                _store_once(database, sender, mails)
            else:
                _store_all(database, mails)
        except (Error, MqliteError) as error:
            if not self.fail_silently:
                raise
            outcome = "may not have been" if isinstance(error, OutcomeUnknown) else "was not"
            # Only the class, because the text of a database error can quote the row.
            logger.error("mail with fail_silently %s queued: %s", outcome, type(error).__name__)
            return 0
        return len(mails)

    def _outgoing(self, email: EmailMessage, default_priority: int, default_label: str) -> Outgoing:
        message = new_mail(checked_queue(self._choice(email, QUEUE)), body_of(email, self.alias))
        chosen = self._choice(email, PRIORITY)
        priority = default_priority if chosen is None else checked_priority(chosen)
        own_label = self._choice(email, LABEL)
        label = default_label if own_label is None else checked_label(own_label)
        properties = json.dumps({LABEL_PROPERTY: label}) if label else None
        message = message._replace(priority=priority, properties=properties)
        return Outgoing(message, chosen is not None)

    def _choice(self, email: EmailMessage, name: str) -> object:
        """Return the mail's own option, or else that of the mailer, or else the default."""
        choices = (getattr(email, name, None), self._options.get(name))
        default = MAIL_QUEUE if name == QUEUE else None
        return next((choice for choice in choices if choice is not None), default)


def _store_all(using: str, mails: list[Outgoing]) -> None:
    has_several_queues = len({item.message.queue for item in mails}) > 1
    with transaction.atomic(using) if has_several_queues else nullcontext():
        _store(mails, enqueue_many)


def _store_once(using: str, sender: mail_records.Sender, mails: list[Outgoing]) -> None:
    """Store the mails, except those that an earlier attempt of the call has stored."""
    contents = [digests.digest_of(item.message.body) for item in mails]
    if get_settings().middleware:  # it must not run in the package's own transaction
        mails = [item._replace(message=with_middleware_properties(item.message)) for item in mails]

    def store(indexes: list[int], now: int) -> None:
        _store([mails[index] for index in indexes], partial(many.enqueue_many, using, now=now))

    if repeats := mail_records.store_once(using, sender, contents, store):
        text = "%s: %d of %d mails skipped, because an earlier attempt has queued them"
        logger.info(text, log_name(sender.message), repeats, len(mails))


def _store(mails: list[Outgoing], enqueue: Callable[[str, list[NewMessage]], object]) -> None:
    """Enqueue the mails of each queue together. A strict_fifo queue gets no default priority."""
    by_queue = defaultdict(list)
    for outgoing in mails:
        by_queue[outgoing.message.queue].append(outgoing)
    for queue, of_queue in sorted(by_queue.items()):
        try:
            enqueue(queue, [message for message, _ in of_queue])
        except PriorityRefused:
            if any(has_own and message.priority for message, has_own in of_queue):
                raise
            enqueue(queue, [message._replace(priority=0) for message, _ in of_queue])


def new_mail(queue: str, body: bytes) -> NewMessage:
    """Return the message for a mail. Its subject is logged, and so is not that of the mail.

    It costs the recipients that one attempt can reach; the others are charged for the remainder.
    """
    envelope = read_envelope(body)
    message_id = printable(unquote(envelope["message_id"]))[:MAX_TEXT] or None
    cost = len(envelope["recipients"][: envelope.get("round_size")])
    return NewMessage(queue, body, MAIL, subject=MAIL_SUBJECT, correlation_id=message_id, cost=cost)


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
