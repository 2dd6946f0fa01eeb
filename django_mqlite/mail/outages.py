"""Postpone waiting mail while a server refuses it, instead of offering each one."""

from collections.abc import Callable, Hashable, Sequence
from random import random
from typing import NamedTuple

from .. import timing
from ..models import Message
from ..queue.delivery.settle import NotStarted
from ..utils.backoff import doubled
from ..utils.foreign_code import get_logger
from .failures import Failure
from .stored import StoredEmail

logger = get_logger("django_mqlite.worker")

MAX_FAILURES = 3
"""After this many failures in a row, the server is at fault rather than the mails."""

MAX_KINDS = 10
"""If mail fails for more senders and priorities than this, all mail is likely to."""

FIRST_PAUSE_MS, MAX_PAUSE_MS = 5_000, 60_000
"""The time without attempts after a server has refused mail. It doubles with each failure."""

MIN_POSTPONEMENT_MS, MAX_POSTPONEMENT_MS = 1_000, 600_000


class Mail(NamedTuple):
    """A mail to offer. Each offer creates its own `email`, because a backend may change it."""

    message: Message
    sender: str
    recipients: Sequence[str]
    email: Callable[[], StoredEmail]

    @property
    def kind(self) -> Hashable:
        return self.sender, self.message.priority

    @property
    def recipients_hash(self) -> int:
        return hash(tuple(self.recipients))

    @property
    def domain(self) -> str:
        """The domain of the first recipient."""
        return "".join(self.recipients[:1]).rpartition("@")[2].rstrip("> ").lower()


class Outage:
    """The failures of a server since its last success, and the pause that follows from them.

    A server may refuse only one newsletter or one sender. Unless it refuses the connection itself,
    the pause therefore applies to mail with the sender and the priority of a failed one.
    """

    def __init__(self) -> None:
        self._failures = self._since = self._until = self._pauses = 0
        self._kinds: set[Hashable] = set()
        self._affects_all = False
        self._cause = ""

    def record(self, mail: Mail, failure: Failure, *, affects_all: bool, count: int = 1) -> None:
        """Count failures, and start a pause if the server is at fault."""
        if mail.message.delivery_count > 1 and not affects_all:
            return  # a few mails that always fail would keep the others waiting
        now = timing.now_ms()
        self._failures, self._since = self._failures + count, self._since or now
        self._affects_all = affects_all or len(self._kinds) == MAX_KINDS
        if not self._affects_all:
            self._kinds.add(mail.kind)
        self._cause = type(failure.error).__name__
        if (affects_all or self._failures >= MAX_FAILURES) and now >= self._until:
            pause_ms = doubled(self._pauses, first=FIRST_PAUSE_MS, longest=MAX_PAUSE_MS)
            self._pauses, self._until = self._pauses + 1, now + pause_ms
            logger.warning(
                "mail is paused for %d s after %s: %s; waiting mail is postponed",
                pause_ms // 1_000, self._cause, failure.summary,
            )  # fmt: skip

    def end(self) -> None:
        if self._until:
            logger.info("the mail server accepts mail again")

    def postponement(self, mail: Mail) -> NotStarted | None:
        """Return the mail's outcome if a pause applies to it."""
        now = timing.now_ms()
        is_paused = 0 < self._until - now <= MAX_PAUSE_MS  # the clock may have been set back
        if is_paused and (self._affects_all or mail.kind in self._kinds):
            text = f"not attempted, because another mail has just failed with {self._cause}"
            return NotStarted(delay_ms=round(self._delay_ms(mail.message, now)), reason=text)
        return None

    def _delay_ms(self, message: Message, now: int) -> float:
        """Return the postponement, which is short at first: another worker may send the mail.

        In a long outage, the delay outgrows the pause, and sooner for bulk mail: each postponement
        is a write, and only 1,000 of them are not counted as attempts.
        """
        waited = now - max(self._since, timing.epoch_ms(message.enqueued_at))
        share = random() / 2 if message.priority < 0 else 0.05
        delay_ms = max(min(waited, self._until - now), share * waited, MIN_POSTPONEMENT_MS)
        return min(delay_ms, MAX_POSTPONEMENT_MS)
