"""Pass a mail to the real backend, and find out which recipients it was sent to."""

import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from email.utils import parseaddr
from functools import cache
from smtplib import SMTP, SMTPRecipientsRefused
from typing import Any

from ..extensions.mail import has_sent_nothing, is_post_office
from . import smtp
from .failures import (
    Failure,
    NotAccepted,
    Verdict,
    before_transmission,
    failure_of,
    recipient_verdict,
    refusal_of_recipients,
    summary_of,
)
from .replies import MANDRILL_ACCOUNT
from .stored import StoredEmail

ACCEPTED = {"sent", "queued", "unknown"}
"""Anymail's statuses of a recipient whose mail the provider has taken."""

MAX_ID = 200
"""The characters to keep of a server's reply or a provider's id."""

EVENTS = frozenset(("smtplib.connect", "smtplib.send", "http.client.connect", "http.client.send"))

OFFLINE_BACKENDS = frozenset(
    f"django.core.mail.backends.{name}" for name in ("console", "dummy", "filebased", "locmem")
)
"""The modules whose backends open no connection, and so need no hook."""


@dataclass(slots=True, kw_only=True)
class Attempt:
    """The result of offering a mail. Without a recipient or a failure, it was cancelled."""

    sent: dict[str, str] = field(default_factory=dict)
    """The server's reply or the provider's id, for each recipient who gets the mail."""
    refused: list[str] = field(default_factory=list)
    deferred: list[str] = field(default_factory=list)
    """The recipients that were refused only for now."""
    unanswered: list[str] = field(default_factory=list)
    """The recipients that were neither accepted nor refused, for example because of a limit."""
    failure: Failure | None = None
    """The reason why nobody gets the mail."""
    late_error: Exception | None = None
    """An error that was raised after the mail had been sent, for example by a signal receiver."""
    provider_id: str = ""
    is_pending: bool = False
    """True if django-post-office has stored the mail, and will send it later."""
    is_limited: bool = False
    """True if the server takes only some of the recipients at a time."""
    transactions: int = 0
    """The number of SMTP transactions in which the mail's data was sent."""

    @property
    def remaining(self) -> list[str]:
        """The recipients who have not got the mail, with the most promising ones first."""
        return list(dict.fromkeys((*self.unanswered, *self.deferred, *self.refused)))


def offer(email: StoredEmail, backend: Any, *, timeout: float | None) -> Attempt:
    """Send the mail through an open backend. `timeout` is the project's own, if it has one."""
    recipients, headers = email.recipients(), dict(email.extra_headers)
    connection = getattr(backend, "connection", None)
    replies = smtp.SmtpReplies(connection, timeout) if isinstance(connection, SMTP) else None
    traffic = Traffic(backend)
    count = error = None
    try:
        with (replies or traffic).recording():
            count = backend.send_messages([email])
    except Exception as raised:  # noqa: BLE001 - the mail may have been sent nonetheless
        error = raised
    if replies and (replies.sent or error):
        attempt = _smtp_attempt(replies, error)
    elif _has_anymail_result(email, backend, count):
        attempt = _anymail_attempt(email, error, provider=getattr(backend, "esp_name", ""))
    elif ses_id := _id_from_django_ses(email, headers):
        attempt = Attempt(sent=dict.fromkeys(email.recipients(), ses_id), provider_id=ses_id)
    else:
        attempt = _plain_attempt(email, backend, count, error)
    if attempt.sent:
        attempt.late_error = error
    elif attempt.failure and traffic.has_stopped_early:
        attempt.failure = before_transmission(attempt.failure)
    return _as_written(attempt, recipients)


def _smtp_attempt(replies: smtp.SmtpReplies, error: Exception | None) -> Attempt:
    verdicts = {address: recipient_verdict(*reply) for address, reply in replies.refused.items()}
    attempt = Attempt(
        sent=replies.sent,
        refused=[address for address in verdicts if verdicts[address] == Verdict.REFUSED],
        deferred=[address for address in verdicts if verdicts[address] != Verdict.REFUSED],
        unanswered=replies.over_limit,
        is_limited=bool(replies.over_limit),
        transactions=replies.transactions,
    )
    if replies.sent or error is None:
        return attempt
    if replies.awaits_confirmation:
        attempt.failure = Failure(Verdict.UNCONFIRMED, error, summary_of(error))
    elif replies.refused and not replies.accepted and hasattr(error, "smtp_code"):
        # With a repeated address, smtplib misses that all were refused, and goes on to the data.
        refusal = SMTPRecipientsRefused(dict(replies.refused))  # type: ignore[arg-type]
        attempt.failure = refusal_of_recipients(refusal, replies.refused.values())
    else:
        attempt.failure = before_transmission(failure_of(error))
    return attempt


def _has_anymail_result(email: Any, backend: object, count: int | None) -> bool:
    """Return False also if Anymail has failed, and a wrapper has sent the mail another way."""
    if (status := getattr(email, "anymail_status", None)) is None:
        return False
    has_raised = (status.status or set()) <= {"invalid", "rejected"}
    return hasattr(backend, "esp_name") or not (count and has_raised)


def _anymail_attempt(email: Any, error: Exception | None, *, provider: str) -> Attempt:
    """Read Anymail's statuses. It raises only if all recipients are "invalid" or "rejected"."""
    status = email.anymail_status
    response, statuses = status.esp_response, status.status or set()
    if not statuses:
        return Attempt(failure=None if error is None else failure_of(error, response))
    error = error or NotAccepted(getattr(response, "text", response))
    if provider == "SparkPost" and statuses == {"unknown"} and _count_rejected(response):
        return Attempt(failure=Failure(Verdict.UNREADABLE, error, "some recipients were rejected"))
    attempt = _by_status(status)
    if attempt.sent:
        if provider == "Amazon SES":  # the Cc and Bcc of a template have no status
            attempt.sent = dict.fromkeys((*email.cc, *email.bcc), "") | attempt.sent
        return attempt
    if "failed" not in statuses:
        summary = f"status {', '.join(sorted(statuses))}"
        is_expected = not MANDRILL_ACCOUNT.search(str(getattr(response, "text", "")))
        attempt.failure = Failure(Verdict.REFUSED, error, summary, is_expected=is_expected)
    elif (failure := failure_of(error, response)).verdict != Verdict.UNREADABLE:
        attempt.failure = failure
    else:
        attempt.failure = Failure(Verdict.DEFERRED, error, "status failed")
    return attempt


def _count_rejected(response: Any) -> int:
    """Return the number of recipients that SparkPost has rejected. It does not name them."""
    return int(response.json()["results"]["total_rejected_recipients"])


def _by_status(status: Any) -> Attempt:
    attempt, has_error = Attempt(), getattr(status.esp_response, "status_code", 200) >= 400
    has_refusal = has_error or not status.status <= ACCEPTED
    for address, own in status.recipients.items():
        if own.status == "unknown" and own.message_id is None and has_refusal:
            attempt.unanswered.append(address)  # Postmark has refused the request as a whole
        elif own.status in ACCEPTED:
            attempt.sent[address] = attempt.provider_id = str(own.message_id or "")
        else:
            (attempt.deferred if own.status == "failed" else attempt.refused).append(address)
    return attempt


def _id_from_django_ses(email: StoredEmail, old_headers: Mapping[str, Any]) -> str:
    """Return the id that django-ses adds to the headers, before a receiver of its signal raises."""
    new = email.extra_headers.get("message_id")
    return str(new) if new != old_headers.get("message_id") else ""


def _plain_attempt(
    email: StoredEmail, backend: object, count: int | None, error: Exception | None
) -> Attempt:
    if error is not None:
        return Attempt(failure=failure_of(error))
    if not has_sent_nothing(backend, count):
        return Attempt(sent=dict.fromkeys(email.recipients(), ""), is_pending=count == 0)
    text = "the real backend sent nothing and raised no error"
    # django-post-office keeps a mail that has failed, and may retry it too.
    verdict = Verdict.REFUSED if is_post_office(backend) else Verdict.UNAVAILABLE
    return Attempt(failure=Failure(verdict, NotAccepted(text), text))


def _as_written(attempt: Attempt, recipients: Sequence[str]) -> Attempt:
    """Replace the addresses that the server has seen with the mail's recipients."""
    written: dict[str, list[str]] = {}
    for recipient in dict.fromkeys(recipients):
        written.setdefault(_mailbox(recipient), []).append(recipient)

    def own(address: str) -> list[str]:
        alike, plain = written.get(_mailbox(address), []), parseaddr(address)[1] or address
        exact = [name for name in alike if parseaddr(name)[1] == plain]  # servers may mind case
        return exact or alike or [plain]

    def unsent(addresses: Iterable[str], sent: Mapping[str, str]) -> list[str]:
        return list({name: None for item in addresses for name in own(item) if name not in sent})

    sent = {name: id[:MAX_ID] for address, id in attempt.sent.items() for name in own(address)}
    attempt.sent, attempt.refused = sent, unsent(attempt.refused, sent)
    attempt.deferred = unsent(attempt.deferred, sent)
    attempt.unanswered = unsent(attempt.unanswered, sent)
    if attempt.late_error and not sent.keys().isdisjoint(recipients) and attempt.transactions:
        # A backend that sends to each recipient separately has not reached the later ones.
        answered = {*sent, *attempt.refused, *attempt.deferred}
        attempt.unanswered = [name for name in recipients if name not in answered]
    return attempt


def _mailbox(address: str) -> str:
    """Return the address without its name, in a form that backends and providers agree on."""
    local_part, at, domain = (parseaddr(address)[1] or address).lower().rpartition("@")
    labels = domain.split(".")
    with suppress(UnicodeError):  # not with the codec "idna", which refuses Anymail's "ß"
        labels = [x[4:].encode().decode("punycode") if x[:4] == "xn--" else x for x in labels]
    return f"{local_part}{at}{'.'.join(labels)}".casefold()


class Traffic:
    """The use of smtplib and http.client during one attempt.

    It shows how far a backend gets if it does not expose an SMTP connection. A timeout or a reset
    has the same class before and after the mail is transmitted, but only the second can cause a
    duplicate. The audit events of the two modules distinguish them.
    """

    def __init__(self, backend: object) -> None:
        self._needs_hook = type(backend).__module__ not in OFFLINE_BACKENDS
        self._has_started = self._has_transmitted = False

    @property
    def has_stopped_early(self) -> bool:
        """True if the backend has used these modules, but has not transmitted the mail."""
        return self._has_started and not self._has_transmitted

    @contextmanager
    def recording(self) -> Iterator[None]:
        if self._needs_hook:
            _install_hook()
        token = _current.set(self)
        try:
            yield
        finally:
            _current.reset(token)

    def note(self, event: str, data: Any) -> None:
        self._has_started = True
        if event == "smtplib.send":
            self._has_transmitted |= data[-5:] == b"\r\n.\r\n"
        elif event == "http.client.send":
            is_for_proxy = isinstance(data, bytes) and data.startswith(b"CONNECT ")
            self._has_transmitted |= not is_for_proxy


_current: ContextVar[Traffic | None] = ContextVar("mqlite_mail_traffic", default=None)


@cache
def _install_hook() -> None:
    sys.addaudithook(_on_event)


def _on_event(event: str, arguments: tuple[Any, ...]) -> None:
    if event in EVENTS and (traffic := _current.get()):
        traffic.note(event, arguments[-1])
