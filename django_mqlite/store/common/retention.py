"""Find and delete messages and records whose retention period has ended."""

from collections.abc import Sequence
from typing import Protocol

from ..base.rows import Bounds, Finish
from ..base.statement import Statement
from ..base.subject import Subject


class Retention(Subject, Protocol):
    PRUNE_ATTEMPTS: Statement
    PRUNE_KEYS: Statement
    COMPLETED_TO_PRUNE: Statement
    PRUNE_COMPLETED: Statement
    KEEP_LONGER: Statement
    SIZES_BEFORE: Statement
    DEAD_UNTIL: Statement
    PRUNE_RECEIPTS: Statement

    def completed_to_prune(self, *, now: int, limit: int) -> list[int]:
        """Return the ids of at most `limit` completed messages whose retention period has ended."""
        return [id for (id,) in self.COMPLETED_TO_PRUNE.all(self.connection, now=now, limit=limit)]

    def prune_completed(self, ids: Sequence[int]) -> int:
        """Delete these completed messages; return their number."""
        return self.PRUNE_COMPLETED.run(self.connection, ids=self.array(ids))

    # With `queue = name`, PostgreSQL might search the dead letters of all queues for each queue.
    DEAD_LETTER_BOUNDS: Statement = Statement("""
        SELECT name, dlq_max_age_ms, dlq_max_count, dlq_max_bytes
          FROM mqlite_queues
         WHERE name = (SELECT queue FROM mqlite_messages
                        WHERE queue >= name AND state = 'dead_lettered'
                        ORDER BY queue LIMIT 1)
    """)

    def dead_letter_bounds(self) -> list[Bounds]:
        """Return the limits of each queue that has dead letters."""
        return [Bounds._make(row) for row in self.DEAD_LETTER_BOUNDS.all(self.connection)]

    # Served by the indexes on expires_at of the three tables. A read, so that a sweep that has
    # nothing to delete does not take the write lock. For EXISTS(), PostgreSQL might scan a table.
    RECORDS_TO_PRUNE: Statement = Statement("""
        SELECT (SELECT min(expires_at) FROM mqlite_settlement_receipts
                 WHERE expires_at <= %(now)s) >= 0
            OR (SELECT min(expires_at) FROM mqlite_receive_attempts
                 WHERE expires_at <= %(now)s) >= 0
            OR (SELECT min(expires_at) FROM mqlite_dedup WHERE expires_at <= %(now)s) >= 0
    """)

    def has_records_to_prune(self, *, now: int) -> bool:
        """Return whether a receipt, an attempt or a deduplication key has expired."""
        return bool(self.RECORDS_TO_PRUNE.value(self.connection, now=now))

    def keep_longer(self, ids: Sequence[int], *, now: int) -> None:
        """Start the retention period of these finished messages again."""
        for id in ids:
            self.KEEP_LONGER.run(self.connection, id=id, now=now)

    def sizes_before(
        self, queue: str, before: Finish, *, with_sizes: bool, limit: int
    ) -> list[tuple[int, int, int]]:
        """Return the time, the id and the size or 0 of the newest dead letters before `before`."""
        return self.SIZES_BEFORE.all(
            self.connection,
            queue=queue,
            at=before.at,
            id=before.id,
            with_sizes=with_sizes,
            limit=limit,
        )

    def dead_letters_until(self, queue: str, last: Finish, *, limit: int) -> list[tuple[int, int]]:
        """Return the id and size of the oldest `limit` dead letters up to and including `last`."""
        rows = self.DEAD_UNTIL.all(
            self.connection, queue=queue, at=last.at, id=last.id, limit=limit
        )
        return [(id, size) for *_, id, size in rows]

    def prune_records(self, *, now: int, limit: int) -> int:
        """Delete at most `limit` expired records of each kind; return the largest number."""
        statements = (self.PRUNE_RECEIPTS, self.PRUNE_ATTEMPTS, self.PRUNE_KEYS)
        return max(statement.run(self.connection, now=now, limit=limit) for statement in statements)
