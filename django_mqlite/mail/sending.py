"""Send a stored mail through the real backend, and decide what its errors mean."""

import json
from contextlib import suppress
from email.utils import parseaddr
from functools import partial
from smtplib import SMTP, SMTPRecipientsRefused, SMTPResponseException
from typing import Any

from django.core.mail.backends import smtp

from ..exceptions import Reject
from ..message.mail import MAIL_QUEUE, read_envelope
from ..models import Message
from ..types import Completion, HandlerResult
from ..utils.foreign_code import get_logger
from ..verbs.delivery.settle import Settlement
from ..verbs.delivery.under_lease import commit, settle_in_transaction
from .backend import new_mail, real_backend
from .stored import StoredEmail, with_recipients

logger = get_logger("django_mqlite.worker")

CONNECT_TIMEOUT, SEND_TIMEOUT = 30.0, 600.0
"""Seconds to wait for an SMTP server if the project sets no timeout.

The second is from RFC 5321: giving up while the server checks a mail would send it twice."""

REFUSED = "MailRefused"
"""The reason of a dead letter that a retry would not help."""

SENT = Completion(retain_ms=0)


class MailNotSent(Exception):
    """The real backend failed, and may succeed later."""


def send_stored_mail(message: Message) -> HandlerResult:
    """Send the mail, and delete it even if its queue retains completed messages."""
    if message.queue != MAIL_QUEUE:  # the right to send to another queue must not allow mail
        raise Reject(REFUSED, f"mail is sent only from the queue {MAIL_QUEUE}")
    body = bytes(message.body)
    attempt = MailAttempt(StoredEmail(body), real_backend(read_envelope(body)["mailer"]))
    try:
        attempt.send()
    except Reject:
        raise
    except Exception as error:
        if not attempt.is_accepted:
            raise _failure(error) from error
        logger.warning("mail #%s was sent, then %s was raised", message.pk, type(error).__name__)
    if attempt.refused:
        _replace(message, with_recipients(body, attempt.refused))
    return HandlerResult(outcome=SENT)


class MailAttempt:
    """One attempt to send a mail, which records the replies that Django's backend discards."""

    def __init__(self, email: StoredEmail, backend: Any) -> None:
        self._email, self._backend = email, backend
        self._has_no_timeout = isinstance(backend, smtp.EmailBackend) and backend.timeout is None
        self.refused: list[str] | None = None
        """The recipients that an SMTP server has refused; None until it accepts the mail."""

    @property
    def is_accepted(self) -> bool:
        """True if the server has the mail, even if a signal receiver has raised since."""
        statuses = getattr(getattr(self._email, "anymail_status", None), "status", None) or ()
        return self.refused is not None or not {"sent", "queued", "unknown"}.isdisjoint(statuses)

    def send(self) -> None:
        backend = self._backend
        if self._has_no_timeout:
            backend.timeout = CONNECT_TIMEOUT
        try:
            backend.open()
            if isinstance(connection := getattr(backend, "connection", None), SMTP):
                vars(connection)["sendmail"] = partial(self._sendmail, connection)
            count = backend.send_messages([self._email])
        finally:
            self._close()
        # Anymail returns 0 only if the project has cancelled the mail.
        if count == 0 and not hasattr(self._email, "anymail_status"):
            raise Reject(REFUSED, "the real backend sent nothing and raised no error")

    def _close(self) -> None:
        """Close the backend. The reply to QUIT does not change the fate of the mail."""
        connection = getattr(self._backend, "connection", None)
        with suppress(Exception):
            self._backend.close()
        if isinstance(connection, SMTP):
            connection.close()

    def _sendmail(
        self, connection: SMTP, sender: str, recipients: Any, *args: Any, **options: Any
    ) -> Any:
        self._set_timeout(connection, SEND_TIMEOUT)
        # With a repeated address, smtplib does not notice that all recipients were refused.
        unique = [recipients] if isinstance(recipients, str) else list(dict.fromkeys(recipients))
        refused = type(connection).sendmail(connection, sender, unique, *args, **options)
        self.refused = [parseaddr(address)[1] or address for address in refused]
        self._set_timeout(connection, CONNECT_TIMEOUT)
        return refused

    def _set_timeout(self, connection: SMTP, seconds: float) -> None:
        if self._has_no_timeout and connection.sock is not None:
            connection.sock.settimeout(seconds)


def _replace(message: Message, body: bytes) -> None:
    """Complete the message and enqueue its remainder, in one transaction."""
    settlement = Settlement(message, SENT)
    properties = json.dumps(message.properties) if message.properties else None
    remainder = new_mail(body)._replace(properties=properties)

    def write(now: int) -> None:
        Message.objects.db_manager(message._state.db).enqueue(MAIL_QUEUE, remainder)
        settle_in_transaction(settlement, now=now)

    commit(settlement, write)
    logger.warning("mail #%s was queued again for the recipients that were refused", message.pk)


def _failure(error: Exception) -> Exception:
    """Return the error to raise and log, without the reply, which often quotes an address."""
    text = type(error).__name__
    if codes := _smtp_codes(error):
        text += f", SMTP {', '.join(map(str, codes))}"
        is_permanent = min(codes) >= 500
    elif isinstance(status := getattr(error, "status_code", None), int):
        text += f", HTTP {status}"
        # This includes an unreadable 200, after which a retry could send the mail twice.
        is_permanent = status < 500 and status not in (408, 429)
    else:  # the error for an invalid certificate is both a ValueError and an OSError
        is_invalid = isinstance(error, TypeError | ValueError) and not isinstance(error, OSError)
        is_permanent = is_invalid or text == "AnymailRecipientsRefused"
    return Reject(REFUSED, text) if is_permanent else MailNotSent(text)


def _smtp_codes(error: Exception) -> list[int]:
    if isinstance(error, SMTPRecipientsRefused):
        return sorted({code for code, _ in error.recipients.values()})
    return [error.smtp_code] if isinstance(error, SMTPResponseException) else []
