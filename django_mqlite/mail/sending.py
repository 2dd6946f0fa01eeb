"""Send a stored mail, and turn the answer for each recipient into the outcome of its delivery."""

import json
import re
from collections.abc import Mapping
from email.headerregistry import HeaderRegistry
from functools import partial
from operator import attrgetter
from typing import Any

from django.core.exceptions import ValidationError
from django.core.validators import validate_email

from ..exceptions import Reject
from ..message.mail import MAIL_QUEUE, address_of, is_mail_queue, read_envelope
from ..models import Message
from ..queue.delivery.continuations import replacing_completion
from ..queue.delivery.settle import NotStarted
from ..types import Abandonment, Completion, HandlerResult, Rejection
from ..utils.blame import JudgedError
from ..utils.error_text import RedactedError, is_interruption, stored_failures
from ..utils.foreign_code import get_logger
from ..utils.formatting import printable
from .attempt import MAX_ID, Attempt
from .backend import new_mail
from .failures import Failure, Verdict
from .mailers import real_backend
from .outages import Mail
from .refusals import KEPT
from .servers import Servers
from .stored import StoredEmail, record_of, remainder_of

logger = get_logger("django_mqlite.worker")

REFUSED, UNCONFIRMED = "MailRefused", "MailUnconfirmed"
"""The reasons of a dead letter that was not sent, and of one that may have arrived."""

UNCONFIRMED_DELAYS_MS = (60_000, 600_000)
"""The waits after attempts that may have sent the mail. One more such attempt is the last."""

MAY_HAVE_SENT = ("WorkerDied", "LeaseExpired", "LeaseReleased", "Interrupted")
"""The errors of deliveries that ended without an outcome."""

DOUBTS = "unconfirmed"
"""The key under which each error passes the count on: a message keeps only its last errors."""

DOUBTS_IN_TEXT = re.compile(r"; unconfirmed attempts: (\d+)$")
"""The place of that count in the errors that releases up to 0.6.0 have stored."""

MIN_ROUND_SIZE = 100

servers = Servers()


class MailUnconfirmed(JudgedError):
    """The server may have accepted the mail, so a retry can send another copy."""


def send_stored_mail(message: Message) -> HandlerResult:
    """Send the mail. A queue that retains completed messages keeps only its envelope."""
    if not is_mail_queue(message.queue):  # the right to send to another queue must not allow mail
        raise Reject(REFUSED, f"mail is sent only from the queues {MAIL_QUEUE} and {MAIL_QUEUE}-*")
    body = bytes(message.body)
    if "sent" in (envelope := read_envelope(body)):
        raise Reject(REFUSED, "this is the record of a sent mail, whose content has been deleted")
    if (doubts := _unknown_outcomes(message, envelope)) > len(UNCONFIRMED_DELAYS_MS):
        return _unconfirmed("not attempted again", None, doubts, is_final=True)
    attempt = _send(message, body, envelope)
    if isinstance(attempt, NotStarted):
        return HandlerResult(outcome=attempt)
    if attempt.failure is not None:
        return _failed(attempt.failure, doubts)
    if not attempt.sent:
        logger.info("mail #%s was cancelled by the project, and not sent", message.pk)
        return HandlerResult(outcome=Completion(retain_ms=0))
    _log_sent(message, attempt)
    return _completed(message, body, envelope | {"unconfirmed": doubts}, attempt)


def _unknown_outcomes(message: Message, envelope: Mapping[str, Any]) -> int:
    """Count the earlier attempts that may have sent the mail. A redrive starts afresh."""
    count, following = 0, message.delivery_count
    for error in reversed(stored_failures(message.errors)):
        number = error.get("delivery", 0)  # an interrupted delivery is repeated under its number
        if number > following or (number == following and not is_interruption(error)):
            break
        if isinstance(error.get(DOUBTS), int):
            return count + int(error[DOUBTS])
        if carried := DOUBTS_IN_TEXT.search(error.get("message", "")):
            return count + int(carried[1])
        count += error.get("class", "").rpartition(".")[2] in MAY_HAVE_SENT
        following = number
    return count + int(envelope.get("unconfirmed", 0))


def _send(message: Message, body: bytes, envelope: Mapping[str, Any]) -> Attempt | NotStarted:
    """Offer the mail to its next recipients. If some of them stop it, offer it to the others."""
    candidates = recipients = envelope["recipients"]
    failures, refused, deferred = [], list[str](), list[str]()
    is_expected = True
    while True:
        offered = candidates[: envelope.get("round_size")]
        is_whole = len(offered) == len(recipients) and not envelope.get("is_remainder")
        email = partial(StoredEmail, body, None if is_whole else offered)
        backend = real_backend(envelope["mailer"])
        server = servers.of(backend)
        mail = Mail(message, address_of(envelope["from"]), offered, email)
        if isinstance(attempt := server.send(mail, backend), NotStarted):
            return attempt
        attempt.unanswered += candidates[len(offered) :]
        if attempt.failure is None:
            attempt.refused += refused
            attempt.deferred += deferred
            return attempt
        failures.append(attempt.failure)
        is_expected = is_expected and _is_expected(attempt.failure, offered, envelope)
        others = _not_to_blame(attempt, attempt.failure.verdict, candidates)
        if not 0 < len(others) < len(candidates):
            failure = max(failures, key=attrgetter("verdict", "wording"))
            if not envelope.get("was_refused"):  # while the server accepted other recipients
                failure = server.reconsider(mail, failure)
            return Attempt(failure=failure._replace(is_expected=is_expected))
        kept, is_final = set(others), attempt.failure.verdict == Verdict.REFUSED
        (refused if is_final else deferred).extend(name for name in candidates if name not in kept)
        candidates = others


def _is_expected(failure: Failure, offered: list[str], envelope: Mapping[str, Any]) -> bool:
    """Return whether the recipients are to blame, even if the error does not show it."""
    if failure.is_expected or failure.verdict != Verdict.REFUSED:
        return failure.is_expected
    return bool(envelope.get("was_refused")) or not all(map(_is_well_formed, offered))


def _not_to_blame(attempt: Attempt, verdict: Verdict, candidates: list[str]) -> list[str]:
    """Return the recipients whose mail may have failed only because of the others."""
    if attempt.transactions or verdict > Verdict.DEFERRED:
        return []
    if verdict == Verdict.REFUSED:  # backends and providers refuse all for one malformed address
        valid = list(filter(_is_well_formed, candidates))
        if 0 < len(valid) < len(candidates):
            return valid
    return attempt.unanswered if attempt.refused or attempt.deferred else []


def _is_well_formed(recipient: str) -> bool:
    """Return whether every backend takes the address. The others are offered separately."""
    try:
        header: Any = HeaderRegistry()("to", recipient)
        (address,) = header.addresses
        validate_email(address.addr_spec)
    except AttributeError, LookupError, TypeError, ValidationError, ValueError:
        return False  # the parser raises all of these for some input
    return not header.defects


def _completed(
    message: Message, body: bytes, envelope: Mapping[str, Any], attempt: Attempt
) -> HandlerResult:
    """Complete the message, and in the same transaction enqueue the mail for the others."""
    if envelope.get("is_remainder") and len(attempt.remaining) >= len(envelope["recipients"]):
        text = "the real backend sends it to other addresses, which each retry would repeat"
        raise Reject(REFUSED, text)
    changes = {"unconfirmed": envelope["unconfirmed"]}
    if attempt.is_limited:
        changes["round_size"] = max(len(attempt.sent), MIN_ROUND_SIZE)
    properties = json.dumps(message.properties) if message.properties else None
    successors = []
    for recipients in filter(None, _groups(attempt)):
        changes["was_refused"] = set(attempt.refused).issuperset(recipients)
        new = new_mail(message.queue, remainder_of(body, changes | {"recipients": recipients}))
        successors.append(new._replace(priority=message.priority, properties=properties))
    record = record_of(envelope, attempt.sent)
    return HandlerResult(outcome=replacing_completion(record, successors))


def _groups(attempt: Attempt) -> list[list[str]]:
    """Separate unknown addresses from those to retry, but not in each round: it copies the mail."""
    if attempt.unanswered:
        return [attempt.remaining]
    deferred = set(attempt.deferred)
    return [attempt.deferred, [name for name in attempt.refused if name not in deferred]]


def _log_sent(message: Message, attempt: Attempt) -> None:
    name = f"mail #{message.pk} <{printable(message.correlation_id or '')}>"
    if attempt.is_pending:
        logger.info("%s was passed to the real backend, which has not sent it yet", name)
        return
    provider_id = printable(attempt.provider_id[:MAX_ID])
    logger.info(
        "%s was sent to %d of %d recipients%s",
        name,
        len(attempt.sent),
        len(attempt.sent) + len(attempt.remaining),
        f", with the provider's id {provider_id}" if provider_id else "",
    )
    if attempt.late_error is not None:
        kind = type(attempt.late_error).__name__
        logger.warning("mail #%s was sent, then %s was raised", message.pk, kind)


def _failed(failure: Failure, doubts: int) -> HandlerResult:
    description = f"{type(failure.error).__name__}, {failure.summary}"
    if failure.verdict >= Verdict.UNCONFIRMED:
        is_final = failure.verdict == Verdict.UNREADABLE or doubts >= len(UNCONFIRMED_DELAYS_MS)
        return _unconfirmed(description, failure.error, doubts + 1, is_final=is_final)
    error = RedactedError(failure.summary)
    error.facts = {key: n for key, n in [(DOUBTS, doubts), (KEPT, failure.kept)] if n}
    error.__cause__, error.is_expected = failure.error, failure.is_expected and not doubts
    if failure.verdict == Verdict.REFUSED:
        reason = UNCONFIRMED if doubts else REFUSED  # the server may be refusing a second copy
        return HandlerResult(outcome=Rejection(reason=reason, description=description), error=error)
    return HandlerResult(outcome=Abandonment(), error=error)


def _unconfirmed(
    text: str, cause: Exception | None, doubts: int, *, is_final: bool
) -> HandlerResult:
    error = MailUnconfirmed(text)
    error.__cause__, error.facts = cause, {DOUBTS: doubts}
    if is_final:
        return HandlerResult(outcome=Rejection(reason=UNCONFIRMED, description=text), error=error)
    return HandlerResult(
        outcome=Abandonment(delay_ms=UNCONFIRMED_DELAYS_MS[doubts - 1]), error=error
    )
