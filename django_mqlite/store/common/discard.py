"""End unfinished messages without running them: cancel and discard."""

from abc import abstractmethod
from collections.abc import Collection, Sequence
from functools import partial
from typing import Protocol

from ..base.rows import Released
from ..base.statement import Statement
from ..base.subject import Subject
from .holds import Holds


class Discard(Subject, Protocol):
    @property
    @abstractmethod
    def holds(self) -> Holds: ...

    CANCEL: Statement
    DISCARD: Statement
    UNFINISHED_IDS: Statement
    UNFINISHED_IDS_OF_CLASS: Statement

    def cancel(self, id: int, *, queue: str | None) -> bool:
        """Delete a scheduled message that was never delivered; return False for any other.

        `queue` restricts it to a message of this queue.
        """
        self.lock_messages([id], to_delete=True)
        return self.CANCEL.run(self.connection, id=id, queue=queue) > 0

    def discard(
        self,
        ids: Sequence[int],
        states: Collection[str],
        *,
        now: int,
        last_error: str | None = None,
        queue: str | None = None,
    ) -> list[tuple[Released, str]]:
        """Dead-letter those of the messages that are unfinished and in one of `states`.

        `last_error` restricts them to those whose last error is of this class, and `queue` to those
        of this queue. Returns each with its description. A worker's lease is replaced by a hold.
        """
        now = self.lock_messages(ids, now=now)
        discard = partial(
            self.DISCARD.all,
            self.connection,
            ids=self.array(ids),
            states=self.array(states),
            queue=queue,
            last_error=last_error,
            error_class="django_mqlite.exceptions.Discarded",
            reason="the message was discarded",
            now=now,
        )
        rows = discard(of_workers=False)
        # RETURNING lacks the old lease, so it is read first, but only if a message is left.
        if len(rows) < len(ids) and (holds := self.holds.of_leases(ids, now=now)):
            rows += discard(of_workers=True)
            discarded = {Released._make(row[:-1]).id for row in rows}
            for hold in holds:
                if hold.id in discarded:
                    self.holds.write(hold)
        return [(Released._make(columns), description) for *columns, description in rows]

    def unfinished_ids(
        self, queue: str, state: str | None, *, newest: int, limit: int
    ) -> list[int]:
        """Return at most `limit` ids, up to `newest`, of the queue's unfinished messages.

        `state` None means any unfinished state.
        """
        rows = self.UNFINISHED_IDS.all(
            self.connection, queue=queue, state=state, newest=newest, limit=limit
        )
        return [id for (id,) in rows]

    def unfinished_ids_of_class(
        self, queue: str, state: str | None, *, error_class: str | None, task: str | None
    ) -> list[int]:
        """Return the ids of the queue's unfinished messages with this last error and this task.

        They are sorted, so that a limit leaves out the messages that arrived after a confirmation.
        """
        rows = self.UNFINISHED_IDS_OF_CLASS.all(
            self.connection, queue=queue, state=state, error_class=error_class, task=task
        )
        return sorted(id for (id,) in rows)
