"""Store messages under the rules of their queue."""

from abc import abstractmethod
from collections.abc import Sequence
from typing import Protocol

from ...exceptions import GroupRequired, PriorityRefused, QueueNotFound
from ...types import NewMessage
from ..base.rows import SenderRules, Stored
from ..base.rules import TAKES_TURNS, TEXTS
from ..base.statement import Connection, Statement
from ..base.subject import Subject
from ..queues import Queues

INSERT_MESSAGES = f"""INSERT INTO mqlite_messages (
        queue, state, priority, line, blocked, visible_at, enqueued_at, expires_at,
        max_delivery_count, {TEXTS}, content_type, properties, body, cost, turn)"""

RULES = f"""SELECT ordering_mode, dedup_window_ms, {TAKES_TURNS} FROM mqlite_queues
         WHERE name = %(queue)s"""


class Enqueue(Subject, Protocol):
    queues: Queues

    ENQUEUE: Statement
    QUEUE_RULES: Statement

    def __init__(self, connection: Connection, queues: Queues) -> None:
        self.connection, self.queues = connection, queues

    @abstractmethod
    def enqueue_many(self, messages: Sequence[NewMessage], *, now: int) -> list[Stored]:
        """Store messages of one queue; ids follow the given order.

        Call check_rules() first, and do not pass messages whose unique key is in use.
        """

    def enqueue_many_if_new(self, messages: Sequence[NewMessage], *, now: int) -> list[Stored]:
        """Store messages of a queue with a window, or none if each must be checked separately.

        That is always so without a lock for all writers, because each key needs a reservation.
        """
        return []

    @abstractmethod
    def enqueue(
        self, message: NewMessage, *, now: int, deduplicated: bool = False
    ) -> Stored | None:
        """Store the message, or return None if it is rejected (see check_rules()) or a duplicate.

        `deduplicated` is True if the deduplication window and former unique keys have been checked.
        """

    READ_RULES: Statement = Statement(RULES)

    def check_rules(
        self, queue: str, messages: Sequence[NewMessage], *, lock: bool = True
    ) -> SenderRules:
        """Return the queue's rules. With `lock`, they cannot change before the commit.

        Raises QueueNotFound, and GroupRequired or PriorityRefused if they reject a message.
        """
        row = (self.QUEUE_RULES if lock else self.READ_RULES).one(self.connection, queue=queue)
        if row is None:
            raise QueueNotFound(queue, self.queues.queue_names())
        ordering_mode, dedup_window_ms, takes_turns = row
        if ordering_mode == "group_fifo" and any(m.group_id is None for m in messages):
            raise GroupRequired(queue)
        if ordering_mode == "strict_fifo" and any(m.priority for m in messages):
            raise PriorityRefused(queue)
        return SenderRules(bool(dedup_window_ms), bool(takes_turns))
