"""The lease of a delivery, as far as this process knows, and the facts of its claim."""

from datetime import datetime

from ....types import WORKER_TOKEN


class ClaimState:
    """The part of a delivery that exists before its code starts. A child process gets a copy."""

    in_flight_limited = False
    """True if the message counts towards a limit on leases, so that a settle wakes workers."""

    is_successor = False
    """True if the statement that stored the message has also claimed it."""

    read_error: BaseException | None = None
    """The error that the project's `from_db()` or a receiver raised when a worker read the row."""

    queued_ms = 0
    """The time for which a prefetched message has waited for its slot."""

    is_lost = False
    """True once the worker knows that the outcome will be ignored. The code may still run."""

    is_loss_logged = False
    """True once the lost lease has been logged, so that the failed settle does not log it again."""

    def __init__(self, token: str | None, claimed_at: datetime | None) -> None:
        self.token, self.claimed_at = token, claimed_at

    @property
    def is_in_worker(self) -> bool:
        """True if a worker has claimed the message, and so renews its lease."""
        return self.token is not None and self.token.startswith(WORKER_TOKEN)

    def mark_limited(self) -> None:
        self.in_flight_limited = True

    def mark_successor(self) -> None:
        self.is_successor = True

    def mark_unreadable(self, error: BaseException) -> None:
        self.read_error = error

    def record_wait(self, queued_ms: int) -> None:
        self.queued_ms = queued_ms

    def lose(self, *, is_logged: bool = False) -> None:
        """Record that the outcome will be ignored. Any thread may call this."""
        self.is_lost = True
        if is_logged:
            self.is_loss_logged = True
