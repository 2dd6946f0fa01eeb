"""Turns: the order of claims in a queue that is fair or has limits per key.

Each message of such a queue has a key: its limit key, its group, or '' for all others. A claim
reads only the first few messages of each key, so a backlog costs nothing. `turn` has four states:

- *untracked*, NULL: the queue does not use turns, or the message has yet to be *backfilled* to 0.
- *unadmitted*, 0: claims ignore the message. It is in its key's backlog, or is not active.
- *admitted*, positive: claims read the message, by priority and then lowest turn first.
- *reserved*, `-visible_at`: the message is scheduled for its key's next token, and the key admits
  no other. Once active, it counts as admitted, and its negative turn puts it first.

A key admits up to 64 messages, but normally one if the queue is fair or has a rate per key. A claim
enforces the limits by counting each key's leases and cancellation leases.

Whenever a message changes state, a trigger marks its key *dirty* with a row in mqlite_dedup.
admit() deletes those rows and recomputes the admitted messages of their keys. The mark commits with
the change, so a crash loses none, and a sender does not need to lock the key.
"""

import json
from abc import abstractmethod
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Protocol

from ...limits import Bucket, Rate
from ..base.rows import Candidate, MessageRow, in_claim_order
from ..base.statement import Statement
from ..base.subject import Subject

MAX_DIRTY_KEYS = 1_000
"""The maximum number of dirty keys that one call of admit() handles."""

KEY = "coalesce('key:' || {0}limit_key, 'group:' || {0}line, '')"
"""The key of a message as the index mqlite_messages_key has it; format it with a column prefix."""

IN_KEY_INDEX = "m.turn IS NOT NULL AND m.finished_at = 0 AND NOT m.blocked"
IS_ADMITTED = "m.turn <> 0 AND m.state || '' = 'active' AND NOT m.blocked"
"""The conditions of the indexes mqlite_messages_key and mqlite_messages_admitted."""

# The first comparison is the range that mqlite_messages_key serves.
IS_RESERVED = "m.turn < 0 AND m.turn = -m.visible_at"

IS_UNPAUSED = "(SELECT NOT paused FROM mqlite_queues WHERE name = %(queue)s)"

IS_DIRTY_KEY = "key >= 'turn:' AND key < 'turn;'"

# A message is untracked if it is older than the queue's options.
# No index finds those, so they are backfilled when they reach the front of the usual claim order.
# The reaper searches for the others while all messages at the front wait for their keys.
FRONT = """SELECT id FROM mqlite_messages
                WHERE queue = %(queue)s AND state = 'active' AND blocked = false
                ORDER BY priority DESC, id LIMIT 100"""

LEASES_OF_KEY = f"""(SELECT count(*) FROM mqlite_messages AS m
                 WHERE m.queue = %(queue)s AND {KEY.format("m.")} = 'key:' || e.limit_key
                   AND {IN_KEY_INDEX} AND m.state || '' = 'locked')"""
"""The number of locked messages with the limit key of the message `e`."""


class Turns(Subject, Protocol):
    BACKFILL_FRONT: Statement
    DEFERRED_CANDIDATES: Statement
    LOCK_CHOSEN: Statement
    DELETE_CHOSEN: Statement
    WITHDRAW: Statement
    RESERVE: Statement
    END_RESERVATION: Statement
    ACTIVATE_RESERVED: Statement
    MARK_IN_FLIGHT_DIRTY: Statement
    BUCKETS: Statement
    WRITE_BUCKETS: Statement

    @abstractmethod
    def admit(self, queue: str, *, limit: int = MAX_DIRTY_KEYS) -> int:
        """Admit the next messages of at most `limit` dirty keys; return the number of marks."""

    @abstractmethod
    def admit_own(self, queue: str) -> None:
        """Admit the messages that this transaction has stored, if no trigger has done so."""

    @abstractmethod
    def next_turns(
        self, queue: str, *, now: int, limit: int, per_key: int
    ) -> tuple[int, list[Candidate]]:
        """Return the result of admit(), and then the first `limit` admitted messages.

        A key of a fair queue admits up to `per_key` messages instead of one.
        """

    def backfill_front(self, queue: str) -> bool:
        """Backfill untracked messages at the front of the queue; return False if it has none."""
        return self.BACKFILL_FRONT.run(self.connection, queue=queue) > 0

    UNTRACKED: Statement = Statement("""
        SELECT id FROM mqlite_messages
         WHERE queue = %(queue)s AND state = 'active' AND blocked = false AND turn IS NULL
         ORDER BY priority DESC, id LIMIT %(limit)s
    """)

    def untracked(self, queue: str, *, limit: int) -> list[int]:
        """Return the ids of untracked messages. This may read the whole backlog."""
        return [id for (id,) in self.UNTRACKED.all(self.connection, queue=queue, limit=limit)]

    BACKFILL_ONE: Statement = Statement(
        "UPDATE mqlite_messages SET turn = 0, state = state WHERE id = %(id)s AND turn IS NULL"
    )

    def backfill_one(self, id: int) -> None:
        """Make an untracked message unadmitted. Setting `state` marks its key dirty."""
        self.BACKFILL_ONE.run(self.connection, id=id)

    # `turn + 0 = 0` means unadmitted; the sum keeps the planner from searching an index by `turn`.
    RESERVE_NOW: Statement = Statement(
        "UPDATE mqlite_messages SET turn = -visible_at WHERE id = %(id)s AND turn + 0 = 0"
    )

    def reserve_now(self, id: int) -> None:
        """Reserve a message that this transaction has activated, so that it gets the first turn."""
        self.RESERVE_NOW.run(self.connection, id=id)

    MAY_HAVE_TURN: Statement = Statement(f"""
        SELECT CASE
            WHEN (SELECT m.id FROM mqlite_messages AS m
                   WHERE m.queue = %(queue)s AND {IS_ADMITTED}
                     AND (m.expires_at = 0 OR m.expires_at > %(now)s)
                   ORDER BY m.priority DESC, m.turn, m.id LIMIT 1) IS NOT NULL THEN true
            WHEN (SELECT key FROM mqlite_dedup WHERE queue = %(queue)s AND {IS_DIRTY_KEY}
                   ORDER BY key LIMIT 1) IS NOT NULL THEN true
            ELSE (SELECT count(*) FROM ({FRONT}) AS front
                   WHERE (SELECT turn IS NULL FROM mqlite_messages WHERE id = front.id)) > 0 END
    """)

    def may_have_turn(self, queue: str, *, now: int) -> bool:
        """Return whether a message is admitted, or the next claim may admit one. Reads only."""
        return bool(self.MAY_HAVE_TURN.value(self.connection, queue=queue, now=now))

    DIRTY_QUEUES: Statement = Statement(f"""
        SELECT name FROM mqlite_queues
         WHERE (SELECT key FROM mqlite_dedup WHERE queue = name AND {IS_DIRTY_KEY}
                 ORDER BY key LIMIT 1) IS NOT NULL
    """)

    def dirty_queues(self) -> list[str]:
        """Return the queues that have dirty keys."""
        return [name for (name,) in self.DIRTY_QUEUES.all(self.connection)]

    # `turn + visible_at = 0` means reserved, written as a sum so that no index is searched by it.
    WAITING_QUEUES: Statement = Statement("""
        SELECT name FROM mqlite_queues
         WHERE NOT paused AND (max_in_flight_per_key > 0 OR key_rate_count > 0)
           AND ((SELECT id FROM mqlite_messages
                  WHERE queue = name AND state = 'active' AND blocked = false
                    AND (expires_at = 0 OR expires_at > %(now)s)
                  ORDER BY priority DESC, id LIMIT 1) IS NOT NULL
                OR (SELECT id FROM mqlite_messages
                     WHERE queue = name AND state = 'scheduled' AND turn + visible_at = 0
                       AND visible_at <= %(now)s + key_rate_period_ms
                     ORDER BY visible_at LIMIT 1) IS NOT NULL)
    """)

    def waiting_queues(self, *, now: int) -> list[str]:
        """Return the queues with a limit per key in which a message is due or reserved."""
        return [name for (name,) in self.WAITING_QUEUES.all(self.connection, now=now)]

    def deferred_candidates(self, queue: str, ids: Sequence[int], *, now: int) -> list[Candidate]:
        """Return those of the messages that are deferred in the queue, in the given order."""
        rows = self.DEFERRED_CANDIDATES.all(
            self.connection, queue=queue, ids=self.array(ids), now=now
        )
        candidates = {row[0]: Candidate(*row) for row in rows}
        return [candidates[id] for id in dict.fromkeys(ids) if id in candidates]

    def lock_chosen(
        self,
        queue: str,
        ids: Sequence[int],
        *,
        now: int,
        secret: str,
        worker: str | None,
        lock_duration: int | None,
    ) -> list[MessageRow]:
        """Claim candidates as claim.claim() does. Returns none if the queue is paused."""
        rows = self.LOCK_CHOSEN.all(
            self.connection,
            queue=queue,
            ids=self.array(ids),
            now=now,
            secret=secret,
            worker=worker,
            lock_duration=lock_duration,
        )
        return in_claim_order(rows)

    def delete_chosen(self, queue: str, ids: Sequence[int], *, now: int) -> list[MessageRow]:
        """Delete candidates and return them, as claim.claim_and_delete() does."""
        rows = self.DELETE_CHOSEN.all(self.connection, queue=queue, ids=self.array(ids), now=now)
        return in_claim_order(rows)

    def withdraw(self, ids: Sequence[int]) -> None:
        """Make candidates unadmitted until a lease or a cancellation lease of their key ends.

        The key is not marked now: admit() ignores cancellation leases and would readmit them.
        """
        self.WITHDRAW.run(self.connection, ids=self.array(ids))

    def reserve(self, times: Mapping[int, int]) -> None:
        """Make each admitted candidate reserved until the time of its key's next token."""
        self.RESERVE.run(self.connection, ids=self.array(times), times=json.dumps(times))

    def end_reservation(self, queue: str, limit_key: str, *, now: int) -> None:
        """Return the key's reserved message to its backlog, because a token was refunded."""
        self.END_RESERVATION.run(self.connection, queue=queue, key=f"key:{limit_key}", now=now)

    def apply_options(self, queue: str, *, now: int) -> None:
        """Mark the keys that wait for a lease or a token dirty, because their limits changed."""
        self.ACTIVATE_RESERVED.run(self.connection, queue=queue, now=now)
        self.MARK_IN_FLIGHT_DIRTY.run(self.connection, queue=queue)

    def buckets(self, queue: str, keys: Collection[str], rate: Rate, now: int) -> dict[str, Bucket]:
        """Return the token bucket of each limit key at `now`. Without a row, it is full."""
        full = Bucket(rate=rate, level=rate.burst * rate.period_ms, updated_at=now)
        stored = self.stored_buckets(queue, keys, rate, now)
        return {key: stored.get(key, full).at(now) for key in keys}

    def stored_buckets(
        self, queue: str, keys: Iterable[str], rate: Rate, now: int
    ) -> dict[str, Bucket]:
        """Return the buckets that have a row, as their last claim has left them."""
        buckets = {}
        names = self.array(f"rate:{key}" for key in keys)
        for name, stored in self.BUCKETS.all(self.connection, queue=queue, names=names, now=now):
            count, period_ms, level, updated_at = json.loads(stored)
            then = Rate(count=count, period_ms=period_ms)
            bucket = Bucket(rate=then, level=level, updated_at=updated_at)
            buckets[name.removeprefix("rate:")] = bucket.with_rate(rate)
        return buckets

    def write_buckets(self, queue: str, buckets: Mapping[str, Bucket]) -> None:
        """Store the buckets. Each row expires after one period, when its bucket is full."""
        rows = [
            (
                f"rate:{key}",
                json.dumps([b.rate.count, b.rate.period_ms, b.level, b.updated_at]),
                b.updated_at + b.rate.period_ms,
            )
            for key, b in buckets.items()
        ]
        self.WRITE_BUCKETS.run(self.connection, queue=queue, rows=json.dumps(rows))
