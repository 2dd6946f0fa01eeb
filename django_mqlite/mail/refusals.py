"""Distinguish a fault of the account from a fault of one mail, when the reply fits both.

Servers word such refusals as they like, but only a fault of the account repeats for every mail.
Each mail's errors record what was concluded, so that a restart does not fail the kept mails.
"""

from dataclasses import dataclass, field
from typing import Any

from .. import timing
from ..models import Message
from ..utils.error_text import stored_failures
from .failures import Failure
from .outages import MAX_FAILURES, Mail

SUSPECTED = "to be compared with other mail"
REPEATED = "as for other mail"
"""The reasons for retrying a refused mail, which become part of its error."""

MAX_BETWEEN_PAUSES = 24
MAX_REMEMBERED = 1_000


@dataclass(slots=True)
class Series:
    """The refusals with one wording."""

    senders: dict[int, str] = field(default_factory=dict)
    """By recipients, the senders of the last mails that were refused since their last success."""
    count: int = 0
    pause_at: int = MAX_FAILURES
    """This doubles with each pause, so that a list with many bad addresses still gets through."""


class Refusals:
    """The refusals of one server that do not show who is at fault."""

    def __init__(self) -> None:
        self._series: dict[str, Series] = {}
        self._accepted_at: dict[str, int] = {}

    def note_success(self, mail: Mail) -> None:
        """End the series of this sender. The server may still be refusing another."""
        self._accepted_at[mail.sender] = timing.now_ms()
        _keep_last(self._accepted_at, MAX_REMEMBERED)
        for series in self._series.values():
            series.senders = {to: by for to, by in series.senders.items() if by != mail.sender}
            series.count = series.count if series.senders else 0

    def judge(self, mail: Mail, failure: Failure) -> tuple[str, bool]:
        """Return the reason for retrying the mail, or "", and whether to pause other mail."""
        series = self._series.setdefault(failure.wording, Series())
        _keep_last(self._series, MAX_REMEMBERED)
        earlier, refused_at = _earlier_refusal(mail.message)
        # Retries and remainders are no evidence: all bad addresses of a list come back together.
        is_new = not (earlier or mail.is_remainder)
        if is_new and mail.recipients not in series.senders:
            series.senders[mail.recipients] = mail.sender
            series.count += 1
            _keep_last(series.senders, MAX_FAILURES)
        if pauses := series.count >= series.pause_at:
            series.count, series.pause_at = 0, min(2 * series.pause_at, MAX_BETWEEN_PAUSES)
        goes_on = earlier == REPEATED and self._accepted_at.get(mail.sender, 0) < refused_at
        if goes_on or len(series.senders) == MAX_FAILURES:
            return REPEATED, pauses
        return SUSPECTED if is_new else "", False


def _earlier_refusal(message: Message) -> tuple[str, int]:
    """Return why and when the mail was last kept after a refusal. A redrive starts afresh."""
    for error in stored_failures(message.errors)[::-1][: message.delivery_count - 1]:
        for reason in (SUSPECTED, REPEATED):
            if reason in error.get("message", ""):
                return reason, error.get("failed_at", 0)
    return "", 0


def _keep_last(entries: dict[Any, Any], count: int) -> None:
    if len(entries) > count:
        del entries[next(iter(entries))]
