"""Renew leases, and end them without a settle: expired ones, a dead worker's, and single ones."""

from abc import abstractmethod
from collections.abc import Iterable, Sequence
from typing import Any, Protocol

from ...types import Lease
from ..base.fence import FENCE
from ..base.rows import HeldRow, LateLease, Released
from ..base.rules import IS_PAUSED, MAX_UNCOUNTED_INTERRUPTIONS
from ..base.statement import Statement, Template
from ..base.subject import Subject

NO_LEASE = "lock_token = NULL, locked_by = NULL, locked_at = 0, locked_until = 0"
"""The columns of a lease after its end."""

PROCESS_KILLED = "its worker process was killed"
"""The only reason of an interruption that is not a shutdown."""


class Leases(Subject, Protocol):
    RELEASE_EXPIRED_LEASES: Statement
    LATE_LEASES: Statement
    RELEASE_WORKER: Statement
    ENDED_LEASES: Statement
    RELEASE_LEASE: Statement
    INTERRUPT: Statement
    HELD: Statement
    RENEW: Statement
    KEEP_PROGRESS: Statement

    def held(self, leases: Sequence[Lease]) -> dict[Lease, HeldRow]:
        """Return the facts about the messages of leases that have not been settled yet."""
        rows = map(HeldRow._make, self.HELD.all(self.connection, **self.lease_values(leases)))
        return {Lease(queue=row.queue, id=row.id, lock_token=row.lock_token): row for row in rows}

    @abstractmethod
    def leases_in_use(
        self, leases: Sequence[Lease], *, to_delete: bool = False
    ) -> dict[Lease, int]:
        """Return the leases whose rows another transaction holds; lock the rows of the others.

        Each has its deadline, 0 if it has ended. To settle the others, lock their groups before.
        """

    def renew(
        self, leases: Sequence[Lease], *, now: int, lock_duration: int | None, at_least: int = 0
    ) -> dict[Lease, int]:
        """Renew the leases from `now`; return the new deadlines of those that are not lost.

        Only a worker's lease can be renewed after its deadline.
        """
        rows = self.RENEW.all(
            self.connection,
            **self.lease_values(leases),
            now=now,
            lock_duration=lock_duration,
            at_least=at_least,
        )
        return {
            Lease(queue=queue, id=id, lock_token=token): until for queue, id, token, until in rows
        }

    SET_PROGRESS: Statement = Template(f"""
        UPDATE mqlite_messages SET progress = %(progress)s$as_json
         WHERE {FENCE}
    """)

    def set_progress(self, lease: Lease, progress: str, *, now: int) -> bool:
        """Store the progress, a JSON object; return False if the lease is lost."""
        fence = lease._asdict()
        return self.SET_PROGRESS.run(self.connection, progress=progress, now=now, **fence) > 0

    PROPERTIES: Statement = Statement(
        "SELECT CAST(properties AS text) FROM mqlite_messages WHERE id = %(id)s"
    )

    def properties(self, id: int) -> str | None:
        return self.PROPERTIES.text(self.connection, id=id)

    SAVE_POSITION: Statement = Template(f"""
        UPDATE mqlite_messages
           SET properties = %(properties)s$as_json, progress = %(progress)s$as_json
         WHERE {FENCE}
        RETURNING (SELECT {IS_PAUSED} OR has_key_rules AND EXISTS (
                              SELECT 1 FROM mqlite_dedup AS d
                               WHERE d.queue = name
                                 AND d.key IN ('pause:key:' || limit_key,
                                               'pause:group:' || group_id))
                     FROM mqlite_queues WHERE name = queue)
    """)

    def save_position(
        self, lease: Lease, properties: str, progress: str, *, now: int
    ) -> bool | None:
        """Store both; return whether a pause holds the message, or None if the lease is lost."""
        values = {"properties": properties, "progress": progress, "now": now}
        row = self.SAVE_POSITION.one(self.connection, **values, **lease._asdict())
        return None if row is None else bool(row[0])

    KEEP_POSITION: Statement = Template("""
        UPDATE mqlite_messages SET properties = %(properties)s$as_json
         WHERE id = %(id)s AND state || '' <> 'locked'
    """)

    def keep_position(self, id: int, properties: str) -> None:
        """Store the properties, unless another attempt is running."""
        self.KEEP_POSITION.run(self.connection, id=id, properties=properties)

    def late_leases(self, *, now: int, since: int = 0) -> list[LateLease]:
        """Return the workers' leases that are past their deadline."""
        rows = self.LATE_LEASES.all(self.connection, now=now, since=since)
        times = {Lease(queue, id, token): (until, ms) for queue, id, token, until, ms in rows}
        in_use = self.leases_in_use(list(times)) if times else {}
        return [LateLease(lease, *times[lease], lease in in_use) for lease in times]

    def release_expired_leases(
        self, *, now: int, limit: int, since: int = 0, kept: Sequence[int] = ()
    ) -> list[Released]:
        """Return at most `limit` expired leases to their queues, or dead-letter their messages.

        `since` has the same meaning as in `sweeps.next_events()`. The ids in `kept` are skipped.
        """
        rows = self.RELEASE_EXPIRED_LEASES.all(
            self.connection,
            since=since,
            kept=self.array(kept),
            now=now,
            limit=limit,
            error_class="django_mqlite.exceptions.LeaseExpired",
            reason="the worker neither settled nor renewed in time",
        )
        return released_rows(rows)

    def release_worker(self, worker: str, *, reason: str, now: int, limit: int) -> list[Released]:
        """Return at most `limit` messages of `worker` to their queues or the dead letters.

        After two deaths in a row, a message waits for its queue's backoff.
        """
        rows = self.RELEASE_WORKER.all(
            self.connection,
            worker=worker,
            error_class="django_mqlite.exceptions.WorkerDied",
            reason=reason,
            now=now,
            limit=limit,
        )
        return released_rows(rows)

    def ended_leases(self, leases: Sequence[Lease]) -> dict[str, str | None]:
        """Return the tokens of those leases that have ended, with the dead-letter reason if any."""
        return dict(self.ENDED_LEASES.all(self.connection, **self.lease_values(leases)))

    HELD_LEASE: Statement = Statement(
        "SELECT queue, id, lock_token FROM mqlite_messages WHERE id = %(id)s AND state = 'locked'"
    )

    def held_lease(self, id: int) -> Lease | None:
        """Return the lease of the message, or None if it is not locked."""
        row = self.HELD_LEASE.one(self.connection, id=id)
        return None if row is None else Lease(*row)

    def release_lease(self, lease: Lease, *, reason: str, now: int) -> list[Released]:
        """Return the message to its queue or the dead letters; [] if the lease has ended."""
        rows = self.RELEASE_LEASE.all(
            self.connection,
            error_class="django_mqlite.exceptions.LeaseReleased",
            reason=reason,
            now=self.lock_messages([lease.id], now=now),
            **lease._asdict(),
        )
        return released_rows(rows)

    def interrupt(self, leases: Sequence[Lease], *, reason: str, now: int) -> list[Released]:
        """Return the messages to their queues without counting the delivery; ignore lost leases.

        The delivery counts after MAX_UNCOUNTED_INTERRUPTIONS, and if the delivery limit is 1: that
        limit means that repeating the work is unsafe.
        """
        by_shutdown = "a shutdown interrupted the only delivery"
        rows = self.INTERRUPT.all(
            self.connection,
            only_delivery=reason if reason == PROCESS_KILLED else by_shutdown,
            error_class="django_mqlite.exceptions.Interrupted",
            reason=reason,
            now=self.lock_messages([lease.id for lease in leases], now=now),
            max_uncounted=MAX_UNCOUNTED_INTERRUPTIONS,
            **self.lease_values(leases),
        )
        return released_rows(rows)

    def keep_progress(self, id: int, progress: str) -> None:
        """Store the progress of a message that this transaction has settled."""
        self.KEEP_PROGRESS.run(self.connection, id=id, progress=progress)


def released_rows(rows: Iterable[tuple[Any, ...]]) -> list[Released]:
    """Return rows of RELEASED_COLUMNS as `Released` values."""
    return list(map(Released._make, rows))
