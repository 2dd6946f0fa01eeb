"""The email backend, and the real backend behind it."""

import asyncio
import logging
from collections.abc import Iterable, Mapping
from email.utils import unquote
from inspect import currentframe
from traceback import walk_stack
from typing import Any

from django.core import mail
from django.core.exceptions import ImproperlyConfigured
from django.core.mail import EmailMessage
from django.core.mail.backends.base import BaseEmailBackend
from django.db import Error
from django.utils.module_loading import import_string

from ..conf import get_settings
from ..exceptions import MqliteError
from ..extensions.mail import MAIL_BACKEND, mailers, uses_mail
from ..extensions.tasks import extension_for
from ..formatting import printable
from ..libsql import OutcomeUnknown
from ..message.mail import MAIL, MAIL_QUEUE, read_envelope
from ..shortcuts import enqueue_many
from ..types import NewMessage
from ..utils.foreign_code import get_logger
from ..utils.validation import MAX_TEXT
from .stored import StoredEmail, body_of

logger = get_logger("django_mqlite")

SMTP_BACKEND = "django.core.mail.backends.smtp.EmailBackend"


class EmailBackend(BaseEmailBackend):
    """Store each mail in the caller's transaction; a worker sends it through the real backend.

    A mail is sent at once instead if it is an error report, if the caller is an event loop, or if
    the caller passes connection options such as a password, which must not be stored.
    """

    def __init__(
        self, fail_silently: bool = False, *, alias: str | None = None, **options: Any
    ) -> None:
        super().__init__()
        self.alias, self.fail_silently = alias, fail_silently
        configured = configured_options(alias)
        own = {
            name: value
            for name, value in options.items()
            if value not in (None, configured.get(name)) and not name.startswith("_")
        }
        self._options = own | ({"fail_silently": True} if fail_silently else {})
        self._direct = real_backend(alias, self._options) if own else None

    def open(self) -> bool | None:
        return self._direct.open() if self._direct else False

    def close(self) -> None:
        if self._direct:
            self._direct.close()

    def send_messages(self, email_messages: Iterable[EmailMessage]) -> int:
        """Queue all of the mails or none; return their number."""
        emails = [email for email in email_messages or () if email.recipients()]
        if not emails:
            return 0
        if any(isinstance(email, StoredEmail) for email in emails):
            raise ImproperlyConfigured(f"The real backend must not send through {MAIL_BACKEND}.")
        if self._direct or _must_bypass_queue():
            return (self._direct or real_backend(self.alias, self._options)).send_messages(emails)
        return self._enqueue(emails)

    def _enqueue(self, emails: list[EmailMessage]) -> int:
        if extension_for(MAIL) is None and not uses_mail():
            raise ImproperlyConfigured(
                f"No worker would send this mail, because the settings do not name {MAIL_BACKEND}. "
                "To use it indirectly, set MQLITE['MAIL_BACKEND'] to the real backend."
            )
        messages = [new_mail(body_of(email, self.alias)) for email in emails]
        try:
            return len(enqueue_many(MAIL_QUEUE, messages))
        except (Error, MqliteError) as error:
            if not self.fail_silently:
                raise
            outcome = "may not have been" if isinstance(error, OutcomeUnknown) else "was not"
            # Only the class, because the text of a database error can quote the row.
            logger.error("mail with fail_silently %s queued: %s", outcome, type(error).__name__)
            return 0


def new_mail(body: bytes) -> NewMessage:
    """Return the message for a mail. Its subject is logged, and so is not that of the mail."""
    message_id = printable(unquote(read_envelope(body)["message_id"]))[:MAX_TEXT]
    return NewMessage(MAIL_QUEUE, body, MAIL, subject="mail", correlation_id=message_id or None)


def configured_options(alias: str | None) -> dict[str, Any]:
    """Return the options of the real backend, with its path as `backend`."""
    own = get_settings()
    options = {"backend": own.mail_backend or SMTP_BACKEND, **own.mail_options}
    if not mailers():
        return options
    if (mailer := mailers().get(alias or "default")) is None:
        raise ImproperlyConfigured(f"MAILERS has no entry {alias or 'default'!r}.")
    if not issubclass(import_string(path := mailer.get("BACKEND", SMTP_BACKEND)), EmailBackend):
        options = {"backend": path}  # the entry has changed since the mail was queued
    return {**options, **mailer.get("OPTIONS", {})}


def real_backend(alias: str | None, overrides: Mapping[str, Any] | None = None) -> BaseEmailBackend:
    """Create the backend that sends the mail of this entry of MAILERS, or of EMAIL_BACKEND."""
    options = configured_options(alias)
    options.pop("fail_silently", None)  # a worker needs the error to retry the mail
    options |= overrides or {}
    kind = real_backend_class(options.pop("backend"))
    return kind(alias=alias or "default", **options) if mailers() else kind(**options)


def real_backend_class(path: str) -> type[BaseEmailBackend]:
    """Import a real backend. Raises ImproperlyConfigured."""
    try:
        kind: type[BaseEmailBackend] = import_string(path)
    except Exception as error:  # an import can raise anything
        raise ImproperlyConfigured(
            f"The real mail backend {path!r} cannot be imported: {error}"
        ) from error
    if EmailBackend in getattr(kind, "__mro__", ()):
        raise ImproperlyConfigured(
            f"The real mail backend {path!r} would queue each mail again instead of sending it."
        )
    return kind


def _must_bypass_queue() -> bool:
    # An error report must survive a rollback and an outage of the database. In the queue, the
    # report about a failed mail could also fail, and cause the next report.
    if _is_error_report():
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
    """Return whether the caller is mail_admins() or a log handler."""
    return any(
        frame.f_globals is vars(logging)
        or (frame.f_globals is vars(mail) and frame.f_code.co_name == "mail_admins")
        for frame, _ in walk_stack(currentframe())
    )
