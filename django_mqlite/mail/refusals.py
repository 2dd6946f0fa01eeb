"""Distinguish a fault of the account from a fault of one mail, when the reply fits both.

Servers word such refusals as they like, but only a fault of the account repeats for every mail.
A mail that was kept fails only on evidence, so a new process, which has none, keeps it too.
"""

from collections import Counter
from typing import Any, NamedTuple

from .. import timing
from ..models import Message
from ..utils.error_text import stored_failures
from .outages import MAX_FAILURES, Mail

KEPT = "kept"
"""The key under which an error stores why its mail was kept: ALONE or WITH_OTHERS."""

ALONE, WITH_OTHERS = 1, 2

REASONS = {
    ALONE: "the account may be at fault",
    WITH_OTHERS: "the account may be at fault, because other mail was refused too",
}
"""The end of the error's text. Errors that releases up to 0.7.0 have stored lack the key KEPT."""

MAX_ATTEMPTS_ALONE = 8
"""The refusals of one recipient after which its mail fails, if others are not refused too."""

ENOUGH_DOMAINS = 3
"""A server that refuses to relay still accepts mail for its own domain or two."""

MAX_BETWEEN_PAUSES = 24
"""The refusals between two pauses double up to this, so that a list of bad addresses ends."""

QUIET_MS = 3_600_000
MAX_REMEMBERED = 1_000


class KeptRefusal(NamedTuple):
    """An earlier refusal after which the mail was retried."""

    at: int
    with_others: bool


class Refusals:
    """The refusals of one server that do not show who is at fault, and its successes."""

    def __init__(self) -> None:
        self._series: dict[str, Counter[int]] = {}
        """For each wording, the refusals of the first few recipients since the last success."""
        self._in_series_at: dict[int, int] = {}
        """For the recipients of each full series, the time at which it became full."""
        self._accepted: dict[str, dict[str, int]] = {}
        """For each sender, the last few domains that it has reached, and when."""
        self._count = self._counted_at = self._recovered_at = self._succeeded_at = 0
        self._pause_at = MAX_FAILURES

    def note_success(self, mail: Mail) -> None:
        self._series, self._count, self._succeeded_at = {}, 0, timing.now_ms()
        domains = self._accepted.get(mail.sender, {})
        _remember(domains, mail.domain, timing.now_ms(), ENOUGH_DOMAINS)
        _remember(self._accepted, mail.sender, domains, MAX_REMEMBERED)
        if _kept_refusals(mail.message):
            self._recovered_at = timing.now_ms()

    def reason_to_keep(self, mail: Mail, wording: str, *, has_other_mail: bool) -> int | None:
        """Note a refusal; return why the mail is retried, or None if it fails."""
        series, earlier = self._series.get(wording, Counter()), _kept_refusals(mail.message)
        if len(series) == MAX_FAILURES:
            return WITH_OTHERS
        if earlier and self._has_worked(mail, since=earlier[0].at):
            return None
        series[mail.recipients_hash] += 1
        _remember(self._series, wording, series, MAX_REMEMBERED)
        if len(series) == MAX_FAILURES:
            for recipients in series:
                _remember(self._in_series_at, recipients, timing.now_ms(), MAX_REMEMBERED)
            return WITH_OTHERS
        if not earlier:
            return ALONE if has_other_mail else None
        if series[mail.recipients_hash] >= MAX_ATTEMPTS_ALONE:
            return None
        return self._reason_to_keep_again(mail, earlier)

    def _reason_to_keep_again(self, mail: Mail, earlier: list[KeptRefusal]) -> int | None:
        """Count the refusals that are stored with the mail, because each success ends a series."""
        enqueued_at = timing.epoch_ms(mail.message.enqueued_at)
        if earlier[0].with_others or self._in_series_at.get(mail.recipients_hash, 0) >= enqueued_at:
            return WITH_OTHERS
        count = 1 + sum(refusal.at > self._recovered_at for refusal in earlier)
        accepts_others = self._succeeded_at >= earlier[-1].at
        return None if accepts_others and count >= MAX_ATTEMPTS_ALONE else ALONE

    def _has_worked(self, mail: Mail, *, since: int) -> bool:
        """If a kept mail has succeeded, the fault comes and goes, as an hourly quota does."""
        reached = [name for name, at in self._accepted.get(mail.sender, {}).items() if at >= since]
        is_proof = mail.domain in reached or len(reached) == ENOUGH_DOMAINS
        return is_proof and self._recovered_at < since

    def needs_pause(self, wording: str) -> bool:
        """Count the refusal of a new mail; return whether to pause the others."""
        if (now := timing.now_ms()) - self._counted_at > QUIET_MS:
            self._pause_at = MAX_FAILURES
        self._count, self._counted_at = self._count + 1, now
        if self._count < self._pause_at or len(self._series[wording]) < MAX_FAILURES:
            return False
        self._count, self._pause_at = 0, min(2 * self._pause_at, MAX_BETWEEN_PAUSES)
        return True


def _kept_refusals(message: Message) -> list[KeptRefusal]:
    """Return the mail's earlier refusals, newest first. A redrive starts afresh."""
    errors = stored_failures(message.errors)[::-1][: message.delivery_count - 1]
    return [
        KeptRefusal(error.get("failed_at", 0), reason == WITH_OTHERS)
        for error in errors
        if (reason := error.get(KEPT) or _reason_in(error.get("message", "")))
    ]


def _reason_in(text: str) -> int | None:
    return max((reason for reason, words in REASONS.items() if words in text), default=None)


def _remember(entries: dict[Any, Any], key: object, value: object, limit: int) -> None:
    """Store the value as the newest entry, and drop the oldest beyond the limit."""
    entries.pop(key, None)
    entries[key] = value
    if len(entries) > limit:
        del entries[next(iter(entries))]
