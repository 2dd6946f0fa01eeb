"""Decide what the error of a real backend means, and describe it without personal data."""

import re
from collections.abc import Collection, Iterator, Mapping
from enum import IntEnum, auto
from smtplib import SMTPRecipientsRefused, SMTPResponseException, SMTPSenderRefused
from typing import Any, NamedTuple

from .replies import (
    ABOUT_MAILBOX,
    ABOUT_SENDER,
    FULL_MAILBOX,
    GREYLISTED,
    blames_account,
    blames_input,
    blames_mail,
    without_names,
    wording_of,
)

type Reply = tuple[int, bytes | str]


class Verdict(IntEnum):
    """The meaning of a failure. If recipients have different ones, the highest applies."""

    REFUSED = auto()
    """The mail or its recipients are at fault, so a retry would not help."""
    DEFERRED = auto()
    """This mail may succeed later, and others may succeed now."""
    UNAVAILABLE = auto()
    """The server or the account is at fault, so other mail would fail too."""
    UNCONFIRMED = auto()
    """The server has received the mail, but its reply is missing."""
    UNREADABLE = auto()
    """The provider has reported a success, but it is not clear for which recipients."""


class Failure(NamedTuple):
    """The reason why a mail was not sent."""

    verdict: Verdict
    error: Exception
    summary: str
    """The codes of the reply. Its text is not logged, because it often quotes an address."""
    wording: str = ""
    """The words of a refusal that does not show whether the mail or the account is at fault."""
    is_expected: bool = False
    """True if a recipient or the size is clearly at fault, so that `health` raises no alarm."""
    kept: int | None = None
    """The reason why a refused mail is retried; see `refusals.py`."""


class NotAccepted(Exception):
    """The real backend raised no error, but did not get the mail accepted."""


ERROR_WITH_200 = re.compile(
    r'\A\s*{\s*"status":\s*"(parameter-)?error"'  # Postal
    r'|\A(?!.*"MessageID").*"ErrorCode":\s*[1-9]'  # a batch of which Postmark has sent nothing
    r"|\AMailgun Magnificent API",  # a wrong URL
    re.DOTALL,
)

SES_REFUSALS = {
    "BadRequestException", "InvalidParameterValue", "MessageRejected",
    "INVALID_PARAMETER", "MESSAGE_REJECTED",
}  # fmt: skip
"""The codes with which Amazon SES refuses a mail, or one recipient of a template."""

# By name, because requests, urllib3, httpx and botocore may not be installed.
NEVER_CONNECTED = {
    "ConnectError", "ConnectTimeout", "ConnectTimeoutError", "EndpointConnectionError",
    "NewConnectionError", "ProxyError",
}  # fmt: skip
REPLY_LOST = {
    "BadStatusLine", "ChunkedEncodingError", "ConnectionClosedError", "ConnectionResetError",
    "IncompleteRead", "ProtocolError", "ReadTimeout", "ReadTimeoutError", "SMTPServerDisconnected",
    "TimeoutError",
}  # fmt: skip
INVALID = {
    "AnymailRecipientsRefused",
    "HeaderParseError",
    "HeaderWriteError",
    "TypeError",
    "ValueError",
}


def failure_of(error: Exception, response: Any = None) -> Failure:
    """Judge an error of send_messages(), and the provider's `response` if there is one."""
    if isinstance(error, SMTPRecipientsRefused):
        return refusal_of_recipients(error, error.recipients.values())
    if isinstance(error, SMTPResponseException):
        text = _last_line(error.smtp_error)
        # In this reply, an unknown address is that of the sender. The code 552 refuses the size.
        is_sender = isinstance(error, SMTPSenderRefused) and error.smtp_code != 552
        verdict = _smtp_verdict(error)
        is_about_mail = verdict <= Verdict.DEFERRED or bool(GREYLISTED.search(text))
        is_expected = is_about_mail and blames_input(text) and not is_sender
        return Failure(verdict, error, summary_of(error), wording_of(text), is_expected)
    response = getattr(error, "response", None) if response is None else response
    if isinstance(response, Mapping) and "ResponseMetadata" in response:
        return _ses_failure(error, response)
    if isinstance(status := getattr(response, "status_code", None), int):
        return _http_failure(error, status, str(getattr(response, "text", "")))
    if isinstance(status := getattr(error, "status_code", None), int):
        return _http_failure(error, status, str(getattr(error, "body", "")))
    return Failure(_verdict_by_class(error), error, summary_of(error))


def before_transmission(failure: Failure) -> Failure:
    """Return the failure of a mail that was not transmitted, so a lost reply leaves no doubt."""
    # httpx bypasses http.client, and a backend may have turned to it after another one failed.
    is_unseen = any(type(link).__module__ == "httpx" for link in _chain(failure.error))
    if failure.verdict != Verdict.UNCONFIRMED or is_unseen:
        return failure
    return failure._replace(verdict=Verdict.UNAVAILABLE)


def summary_of(error: Exception) -> str:
    """Return the SMTP code of the error, or else the innermost class of its causes."""
    if isinstance(error, SMTPResponseException):
        return f"SMTP {error.smtp_code}"
    *_, origin = _chain(error)
    return "see the traceback" if origin is error else f"caused by {type(origin).__name__}"


def refusal_of_recipients(error: Exception, replies: Collection[Reply]) -> Failure:
    """Judge the replies of an SMTP server that has accepted none of the recipients."""
    verdict = max((recipient_verdict(*reply) for reply in replies), default=Verdict.REFUSED)
    codes = sorted({code for code, _ in replies})
    wording = max((wording_of(_last_line(text)) for _, text in replies), default="")
    is_expected = verdict <= Verdict.DEFERRED and all(_blames_recipient(*r) for r in replies)
    return Failure(verdict, error, f"SMTP {', '.join(map(str, codes))}", wording, is_expected)


def _blames_recipient(code: int, reply: bytes | str) -> bool:
    """Return whether the reply to RCPT is clear. The code 501 refuses the syntax of the address."""
    text = without_names(reply)
    is_about_address = code == 501 or bool(FULL_MAILBOX.search(text))
    return (is_about_address and not ABOUT_SENDER.search(text)) or blames_input(text)


def is_recipient_limit(code: int, reply: bytes | str) -> bool:
    """Return whether the server takes no more recipients for this mail (RFC 5321, 4.5.3.1.10)."""
    text = without_names(reply)
    is_explicit = re.search(r"\b[45]\.5\.3\b|too many recipients", text, re.IGNORECASE)
    return code != 421 and (bool(is_explicit) or (code == 452 and not FULL_MAILBOX.search(text)))


def recipient_verdict(code: int, reply: bytes | str) -> Verdict:
    """Judge the refusal of one recipient."""
    text = without_names(reply)
    if code in (421, 530):
        return Verdict.UNAVAILABLE
    if FULL_MAILBOX.search(text):
        return Verdict.DEFERRED
    if blames_account(text):  # "This mailbox is suspended" must not pause other mail
        return Verdict.DEFERRED if ABOUT_MAILBOX.search(text) else Verdict.UNAVAILABLE
    return Verdict.REFUSED if code >= 500 else Verdict.DEFERRED


def _smtp_verdict(error: SMTPResponseException) -> Verdict:
    """Judge the refusal of the sender or of the data."""
    code, text = error.smtp_code, without_names(error.smtp_error)
    if code != 421 and FULL_MAILBOX.search(text):
        return Verdict.DEFERRED
    if code < 500 or code in (530, 534, 535, 538) or blames_account(text):
        return Verdict.UNAVAILABLE
    # A sender is refused for its syntax or the announced size, or else for the account's rights.
    if isinstance(error, SMTPSenderRefused) and code not in (501, 552):
        return Verdict.REFUSED if blames_mail(text) else Verdict.UNAVAILABLE
    return Verdict.REFUSED


def _http_failure(error: Exception, status: int, text: str) -> Failure:
    if status in (504, 524):  # a gateway has stopped waiting for the provider
        verdict = Verdict.UNCONFIRMED
    elif status < 300 and not ERROR_WITH_200.search(text):
        verdict = Verdict.UNREADABLE
    elif status in (200, 400, 406, 409, 413, 415, 422) and not blames_account(without_names(text)):
        verdict = Verdict.REFUSED
    else:
        verdict = Verdict.UNAVAILABLE
    text = without_names(text)
    is_expected = verdict == Verdict.REFUSED and (status == 413 or blames_input(text))
    return Failure(verdict, error, f"HTTP {status}", wording_of(text), is_expected)


def _ses_failure(error: Exception, response: Mapping[str, Any]) -> Failure:
    codes = {result.get("Status") for result in response.get("BulkEmailEntryResults", ())}
    codes = codes or {response.get("Error", {}).get("Code")}
    status = response["ResponseMetadata"].get("HTTPStatusCode", 200)
    text = str(response.get("Error", {}).get("Message"))
    if codes <= SES_REFUSALS and not re.search(r"Sending (paused|suspended)", text):
        verdict = Verdict.REFUSED
    elif status == 504:
        verdict = Verdict.UNCONFIRMED
    elif status == 200 and codes & {"SUCCESS", None}:
        verdict = Verdict.UNREADABLE
    else:
        verdict = Verdict.UNAVAILABLE
    summary = f"SES {', '.join(sorted(map(str, codes)))}"
    text = without_names(text)
    is_expected = verdict == Verdict.REFUSED and blames_input(text)
    return Failure(verdict, error, summary, wording_of(text), is_expected)


def _verdict_by_class(error: Exception) -> Verdict:
    own = {kind.__name__ for kind in type(error).__mro__}
    names = {kind.__name__ for link in _chain(error) for kind in type(link).__mro__}
    if names & NEVER_CONNECTED:
        return Verdict.UNAVAILABLE
    if names & REPLY_LOST:
        return Verdict.UNCONFIRMED
    if "OSError" in names:  # before INVALID, because a bad certificate is also a ValueError
        return Verdict.UNAVAILABLE
    return Verdict.REFUSED if own & INVALID or "ParamValidationError" in names else Verdict.DEFERRED


def _chain(error: BaseException | None) -> Iterator[BaseException]:
    seen = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__ or error.__context__


def _last_line(reply: bytes | str) -> str:
    """Skip details: Exim explains a refused sender once per session, as if it were a recipient."""
    return without_names(reply).rpartition("\n")[2]
