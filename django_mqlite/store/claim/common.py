"""Claim messages under a lease or delete them, and repeat a claim whose response was lost."""

import json
from base64 import b64decode, b64encode
from collections.abc import Sequence
from itertools import zip_longest
from typing import Any, Protocol

from ...limits.state import UNLIMITED, QueueLimits
from ...types import Lease
from ..base.fence import HAS_LEASE
from ..base.rows import MessageRow, in_claim_order
from ..base.rules import ATTEMPT_LIFE_MS, UNFINISHED
from ..base.statement import Connection, Statement, Template
from ..base.subject import Subject
from ..limits import Limits
from ..turns.common import Turns


class Claim(Subject, Protocol):
    limits: Limits
    turns: Turns

    CLAIM: Statement
    PREFETCH: Statement
    CLAIM_DEFERRED: Statement
    CLAIM_AND_DELETE: Statement
    CLAIMABLE: Statement
    REPLAY_ATTEMPT: Statement

    def __init__(self, connection: Connection, limits: Limits, turns: Turns) -> None:
        self.connection, self.limits, self.turns = connection, limits, turns

    def claim(  # noqa: PLR0913 - the parameters of the statement
        self,
        queue: str,
        *,
        now: int,
        limit: int,
        within_limits: bool,
        secret: str,
        worker: str | None,
        lock_duration: int | None,
        with_large: bool = True,
    ) -> list[MessageRow]:
        """Lock at most `limit` messages and count a delivery of each.

        A large message is the last one. Without `with_large`, large messages are passed over.
        Returns none from a queue that IS_LIMITED, unless `within_limits` confirms that it has
        room for `limit` messages. `lock_duration` is in milliseconds; None means the
        queue's.
        """
        rows = self.CLAIM.all(
            self.connection,
            queue=queue,
            now=now,
            limit=limit,
            within_limits=within_limits,
            secret=secret,
            worker=worker,
            lock_duration=lock_duration,
            with_large=with_large,
        )
        return in_claim_order(rows)

    def prefetch(
        self, last: MessageRow, *, now: int, limit: int, secret: str, worker: str | None
    ) -> list[MessageRow]:
        """Claim the messages that follow `last` in its queue and priority, while they MAY_WAIT.

        Returns none from a queue that is fair or has a limit.
        """
        rows = self.PREFETCH.all(
            self.connection,
            queue=last.queue,
            priority=last.priority,
            after=last.id,
            now=now,
            limit=limit,
            within_limits=False,
            secret=secret,
            worker=worker,
            lock_duration=None,
        )
        return in_claim_order(rows)

    def claim_deferred(  # noqa: PLR0913 - the parameters of the statement
        self,
        queue: str,
        ids: Sequence[int],
        *,
        now: int,
        limit: int,
        within_limits: bool,
        secret: str,
        worker: str | None,
        lock_duration: int | None,
    ) -> list[MessageRow]:
        """Lock the first `limit` of `ids` that are deferred in the queue, and count a delivery.

        `within_limits` as in claim().
        """
        rows = self.CLAIM_DEFERRED.all(
            self.connection,
            queue=queue,
            ids=self.array(ids),
            now=now,
            limit=limit,
            within_limits=within_limits,
            secret=secret,
            worker=worker,
            lock_duration=lock_duration,
        )
        return in_claim_order(rows)

    def claim_and_delete(
        self, queue: str, *, now: int, limit: int, within_limits: bool
    ) -> list[MessageRow]:
        """Delete at most `limit` messages and return them: no lease and no second delivery.

        A large message is the last one. `within_limits` as in claim().
        """
        rows = self.CLAIM_AND_DELETE.all(
            self.connection,
            queue=queue,
            now=now,
            limit=limit,
            within_limits=within_limits,
        )
        return in_claim_order(rows)

    def claimable_queues(self, *, now: int) -> dict[str, QueueLimits]:
        """Return the queues with claimable messages, and their limits, which may forbid a claim.

        Queues without limits cost nothing more.
        """
        return self.with_limits(self.CLAIMABLE.all(self.connection, now=now), now=now)

    def with_limits(self, rows: Sequence[tuple[Any, ...]], *, now: int) -> dict[str, QueueLimits]:
        """Return the limits of each queue, given rows of (name, is_limited).

        A queue is left out if all of its messages wait for their keys.
        """
        limited = [name for name, is_limited in rows if is_limited]
        limits = self.limits.limits_of(limited, now=now) if limited else {}
        return {
            name: own
            for name, _ in rows
            if (own := limits.get(name, UNLIMITED)).keys is None
            or own.backfill_from
            or self.turns.may_have_turn(name, now=now)
        }

    CLAIMED_ROW: Statement = Template(
        f"SELECT $message_columns FROM mqlite_messages WHERE {HAS_LEASE}"
    )

    def claimed_rows(self, leases: Sequence[Lease]) -> list[MessageRow]:
        """Return the messages that still have these leases, as their claim returned them."""
        rows = (self.CLAIMED_ROW.one(self.connection, **lease._asdict()) for lease in leases)
        return in_claim_order([row for row in rows if row is not None])

    KNOWN_ATTEMPT: Statement = Statement("""
        SELECT deleted, leases FROM mqlite_receive_attempts
         WHERE queue = %(queue)s AND attempt_id = %(attempt_id)s AND expires_at + 0 > %(now)s
    """)

    def replay_attempt(self, queue: str, attempt_id: str, *, now: int) -> list[MessageRow] | None:
        """Return the messages that the attempt still holds, or None if there was no such attempt.

        An attempt that deleted its messages still holds all of them.
        """
        known = self.KNOWN_ATTEMPT.one(self.connection, queue=queue, attempt_id=attempt_id, now=now)
        if known is None:
            return None
        if known[0] is not None:  # up to 0.8.0, the last columns of each row are in `leases`
            parts = zip_longest(*map(json.loads, known), fillvalue=())
            return [_decoded([*first, *rest]) for first, rest in parts]
        rows = self.REPLAY_ATTEMPT.all(self.connection, queue=queue, attempt_id=attempt_id, now=now)
        return in_claim_order(rows)

    REMEMBER_ATTEMPT: Statement = Statement("""
        INSERT INTO mqlite_receive_attempts (queue, attempt_id, leases, deleted, expires_at)
        VALUES (%(queue)s, %(attempt_id)s, %(leases)s, %(deleted)s, %(expires_at)s)
        ON CONFLICT (queue, attempt_id) DO UPDATE
           SET leases = excluded.leases, deleted = excluded.deleted,
               expires_at = excluded.expires_at
    """)

    def remember_attempt(
        self, queue: str, attempt_id: str, rows: Sequence[MessageRow], *, now: int
    ) -> None:
        """Record the leases of the attempt, or the messages themselves if it deleted them."""
        is_deleted = rows[0].lock_token is None
        self.REMEMBER_ATTEMPT.run(
            self.connection,
            queue=queue,
            attempt_id=attempt_id,
            leases=json.dumps([] if is_deleted else [(row.id, row.lock_token) for row in rows]),
            deleted=json.dumps(list(map(_encoded, rows))) if is_deleted else None,
            expires_at=now + ATTEMPT_LIFE_MS,
        )

    # Served by the unique index mqlite_messages_head (queue, line).
    HAS_GROUPS: Statement = Template(f"""
        SELECT EXISTS (SELECT 1 FROM mqlite_messages
                        WHERE queue = %(queue)s AND line IS NOT NULL AND $unblocked
                          AND {UNFINISHED})
    """)

    def has_groups(self, queue: str) -> bool:
        """Return whether an unfinished message of the queue is in an ordering group."""
        return bool(self.HAS_GROUPS.value(self.connection, queue=queue))


def _encoded(row: MessageRow) -> MessageRow:
    return row._replace(body=b64encode(row.body).decode())  # type: ignore[arg-type]


def _decoded(row: Sequence[Any]) -> MessageRow:
    message = MessageRow(*row)  # an earlier release may have stored fewer columns
    return message._replace(body=b64decode(message.body))
