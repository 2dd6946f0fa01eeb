"""Distinguish a fault of the account from a fault of one mail, when the reply fits both.

Servers word such refusals as they like, but only a fault of the account repeats for every mail.
A mail that was kept fails only on evidence, so a new process, which has none, keeps it too.
"""

from collections import Counter
from typing import Any

from .. import timing
from ..models import Message
from ..utils.error_text import stored_failures
from .outages import MAX_FAILURES, Mail

KEPT = "the account may be at fault"
"""The part of an error's text by which later attempts recognize a kept mail."""

MAX_ATTEMPTS_ALONE = 8
"""The refusals of one recipient after which its mail fails, if others are not refused too."""

ENOUGH_DOMAINS = 3
"""A server that refuses to relay still accepts mail for its own domain or two."""

MAX_BETWEEN_PAUSES = 24
"""The refusals between two pauses double up to this, so that a list of bad addresses ends."""

QUIET_MS = 3_600_000
MAX_REMEMBERED = 1_000


class Refusals:
    """The refusals of one server that do not show who is at fault, and its successes."""

    def __init__(self) -> None:
        self._series: dict[str, Counter[int]] = {}
        """For each wording, the refusals of the first few recipients since the last success."""
        self._accepted: dict[str, dict[str, int]] = {}
        """For each sender, the last few domains that it has reached, and when."""
        self._count = self._counted_at = self._recovered_at = 0
        self._pause_at = MAX_FAILURES

    def note_success(self, mail: Mail) -> None:
        self._series, self._count = {}, 0
        domains = self._accepted.get(mail.sender, {})
        _remember(domains, mail.domain, timing.now_ms(), ENOUGH_DOMAINS)
        _remember(self._accepted, mail.sender, domains, MAX_REMEMBERED)
        if _kept_at(mail.message):
            self._recovered_at = timing.now_ms()

    def keeps(self, mail: Mail, wording: str, *, has_other_mail: bool) -> bool:
        """Note a refusal; return whether to retry the mail."""
        series, kept_at = self._series.get(wording, Counter()), _kept_at(mail.message)
        if len(series) == MAX_FAILURES:
            return True
        if kept_at and self._has_worked(mail, since=kept_at):
            return False
        series[mail.recipients_hash] += 1
        _remember(self._series, wording, series, MAX_REMEMBERED)
        if kept_at:
            return series[mail.recipients_hash] < MAX_ATTEMPTS_ALONE
        return has_other_mail or len(series) == MAX_FAILURES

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


def _kept_at(message: Message) -> int:
    """Return when the mail was last kept after a refusal, or 0. A redrive starts afresh."""
    errors = stored_failures(message.errors)[::-1][: message.delivery_count - 1]
    return next((e.get("failed_at", 0) for e in errors if KEPT in e.get("message", "")), 0)


def _remember(entries: dict[str, Any], key: str, value: object, limit: int) -> None:
    """Store the value as the newest entry, and drop the oldest beyond the limit."""
    entries.pop(key, None)
    entries[key] = value
    if len(entries) > limit:
        del entries[next(iter(entries))]
