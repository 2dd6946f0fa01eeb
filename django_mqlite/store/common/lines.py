"""Lines, the messages of one group in their order: their locks, and lines without a head."""

from abc import abstractmethod
from collections.abc import Sequence
from typing import Protocol

from ..base.rows import QueueLine
from ..base.subject import Subject


class Lines(Subject, Protocol):
    @abstractmethod
    def lines_in_use(self, ids: Sequence[int]) -> set[int]:
        """Return the messages whose line a long transaction holds; lock the lines of the others."""

    @abstractmethod
    def find_lines_without_head(
        self, after: QueueLine, *, limit: int
    ) -> tuple[list[QueueLine], QueueLine]:
        """Look at the next `limit` lines after `after`; return those without a head, and the last.

        The last is the beginning again when all lines have been looked at.
        """

    @abstractmethod
    def promote_first(self, line: QueueLine, *, wait: bool = False) -> bool:
        """Make the first message of the line its head; return False if it has one.

        Without `wait`, also return False if the line is in use.
        """

    @abstractmethod
    def lock_or_pass_line(self, line: QueueLine, head: int, *, now: int) -> bool:
        """Lock the line if it is free. Otherwise return False, and let `head` end without the lock.

        The line then has no head until promote_first() or its next new message gives it one.
        """

    @abstractmethod
    def was_passed(self, line: QueueLine) -> bool:
        """Return whether a head of the line has recently ended without its lock."""
