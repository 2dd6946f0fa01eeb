"""Activate due messages, end messages whose TTL has expired, and find the next sweep's time."""

from abc import abstractmethod
from collections.abc import Sequence
from typing import Protocol

from ...utils.validation import MAX_INTEGER
from ..base.rows import NextEvents, Released
from ..base.statement import Statement
from ..base.subject import Subject
from ..leases.common import released_rows
from .schedules import time_of


class Sweeps(Subject, Protocol):
    ACTIVATE_DUE: Statement
    TTL_EXPIRED: Statement
    DEAD_LETTER_TTL_EXPIRED: Statement
    DELETE_TTL_EXPIRED: Statement
    NEXT_EVENT: Statement

    def find_ttl_expired(
        self, *, now: int, limit: int, since: int = 0
    ) -> tuple[list[int], list[int]]:
        """Return the messages whose TTL has expired: the ids to dead-letter, and to delete."""
        rows = self.TTL_EXPIRED.all(self.connection, now=now, limit=limit, since=since)
        dead_letters = [id for id, dead_letter_on_expire in rows if dead_letter_on_expire]
        deletions = [id for id, dead_letter_on_expire in rows if not dead_letter_on_expire]
        return dead_letters, deletions

    def dead_letter_ttl_expired(self, ids: Sequence[int], *, now: int) -> list[Released]:
        """Dead-letter the messages, except those that were changed since they were selected."""
        now = self.lock_messages(ids, now=now)
        rows = self.DEAD_LETTER_TTL_EXPIRED.all(self.connection, ids=self.array(ids), now=now)
        return released_rows(rows)

    def delete_ttl_expired(self, ids: Sequence[int], *, now: int) -> int:
        """Delete the messages, except those that were changed since they were selected."""
        now = self.lock_messages(ids, now=now, to_delete=True)
        return self.DELETE_TTL_EXPIRED.run(self.connection, ids=self.array(ids), now=now)

    @abstractmethod
    def has_leftovers(self, *, due_at: int) -> bool:
        """Return whether a size-limited sweep has work left that was due at `due_at`."""

    def activate_due(self, *, now: int, limit: int, since: int = 0) -> int:
        """Make at most `limit` due scheduled messages active; return their number."""
        return self.ACTIVATE_DUE.run(self.connection, now=now, limit=limit, since=since)

    def next_events(self, *, now: int, since: int = 0, until: int = MAX_INTEGER) -> NextEvents:
        """Return when a sweep has work next, and when a schedule created at run time is due.

        PostgreSQL, whose indexes may be full of dead rows, reads only the times from `since` to
        `until`. SQLite ignores both.
        """
        ((sweep_at, key, *took),) = self.NEXT_EVENT.all(self.connection, since=since, until=until)
        return NextEvents(sweep_at, None if key is None else time_of(key, now=now), *took)
