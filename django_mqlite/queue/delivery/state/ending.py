"""The facts about the end of a delivery that its outcome lacks, and the calls around its settle."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from ....types import Completion, Outcome

if TYPE_CHECKING:
    from ....models import Message

type OnCompleted = Callable[[Sequence[Message]], object]
"""A callback for committed completions. One call may cover several messages."""


class Ending:
    """The part of a delivery that its handler writes, and that the settle reads."""

    postponed_ms: int | None = None
    """The delay of an uncounted retry, if this code could not start the delivery."""

    is_suspended = False
    """True if the delivery ended because it has to wait: neither a success nor a failure."""

    is_caused_by_shutdown = False
    """True if the worker's shutdown has caused the handler's error, so that it does not count."""

    retry_cause: str | None = None
    """Set if another message retries the work, so that completing this one is no success. It is the
    name of the exception, or "" if there was none."""

    decision: Outcome | None = None
    """The outcome that a workflow has derived from the backoff function for the error that it
    raises. The function is not called again, because it might give another answer."""

    on_completed: OnCompleted | None = None
    """The call of the project's receivers. It runs in the process that ran the handler."""

    follow_up: OnCompleted | None = None
    """The package's own work after a completion. It runs in the process that settles."""

    commit_in_batch: Callable[[Message, Completion], bool] | None = None
    """Add a completion to the worker's next batch, wait, and return whether it was committed."""

    def postpone(self, delay_ms: int) -> None:
        self.postponed_ms = delay_ms

    def suspend(self) -> None:
        self.is_suspended = True

    def blame_shutdown(self) -> None:
        self.is_caused_by_shutdown = True

    def mark_retried(self, cause: str) -> None:
        self.retry_cause = cause

    def keep_decision(self, outcome: Outcome | None) -> None:
        self.decision = outcome

    def signal_with(self, callback: OnCompleted | None) -> None:
        self.on_completed = callback

    def follow_with(self, callback: OnCompleted | None) -> None:
        self.follow_up = callback

    def commit_with(self, commit: Callable[[Message, Completion], bool]) -> None:
        self.commit_in_batch = commit
