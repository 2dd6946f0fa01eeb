"""Turns: the order of claims in a queue that is fair or has limits per key.

Each message of such a queue has a key: its limit key, its group, or '' for all others. Only the
first few messages of a key are *admitted*, and a claim reads only those, so a backlog costs
nothing. The column `turn` is

- NULL in other queues,
- 0 while the message is not admitted,
- positive for its place among the admitted messages,
- `-visible_at` if it was scheduled for its key's next token. The key admits no other meanwhile.

A key admits up to 64 messages, but normally one if the queue is fair or has a rate per key. A claim
enforces the limits by counting each key's leases and holds.

Whenever a message changes state, a trigger writes a *note* of its key to mqlite_dedup. admit()
deletes the notes and recomputes the admitted messages of their keys. A note commits with its
change, so a crash loses none, and a sender needs no lock of the key.
"""

import json
from abc import abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from typing import Protocol

from ...limits import Bucket, Rate
from ..base.rows import Candidate, MessageRow, in_claim_order
from ..base.statement import Statement
from ..base.subject import Subject

NOTES_PER_PASS = 1_000
"""The most notes that one call of admit() handles."""

KEY = "coalesce('key:' || {0}limit_key, 'group:' || {0}line, '')"
"""The key of a message as the index mqlite_messages_key has it; format it with a column prefix."""

IN_KEY_INDEX = "m.turn IS NOT NULL AND m.finished_at = 0 AND NOT m.blocked"
IS_ADMITTED = "m.turn <> 0 AND m.state || '' = 'active' AND NOT m.blocked"
"""The conditions of the indexes mqlite_messages_key and mqlite_messages_admitted."""

IS_NOTE = "key >= 'turn:' AND key < 'turn;'"

# A message has no turn if it is older than the queue's options, or if an earlier release stored it.
# No index finds those, so they are adopted when they reach the front of the ordinary claim order.
# The reaper searches for the others while all messages at the front wait for their keys.
FRONT = """SELECT id FROM mqlite_messages
                WHERE queue = %(queue)s AND state = 'active' AND blocked = false
                ORDER BY priority DESC, id LIMIT 100"""

LEASES_OF_KEY = f"""(SELECT count(*) FROM mqlite_messages AS m
                 WHERE m.queue = %(queue)s AND {KEY.format("m.")} = 'key:' || e.limit_key
                   AND {IN_KEY_INDEX} AND m.state || '' = 'locked')"""
"""The number of locked messages with the limit key of the message `e`."""


class Turns(Subject, Protocol):
    ADOPT: Statement
    DEFERRED_CANDIDATES: Statement
    LOCK_CHOSEN: Statement
    DELETE_CHOSEN: Statement
    WITHDRAW: Statement
    SCHEDULE: Statement
    RELEASE_SCHEDULED: Statement
    NOTE_KEYS_IN_FLIGHT: Statement
    BUCKETS: Statement
    WRITE_BUCKETS: Statement

    @abstractmethod
    def admit(self, queue: str, *, limit: int = NOTES_PER_PASS) -> int:
        """Admit the next messages of noted keys; return the number of notes, at most `limit`."""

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

    def adopt(self, queue: str) -> bool:
        """Let the messages at the front of the queue take turns; return False if all of them do."""
        return self.ADOPT.run(self.connection, queue=queue) > 0

    WITHOUT_TURN: Statement = Statement("""
        SELECT id FROM mqlite_messages
         WHERE queue = %(queue)s AND state = 'active' AND blocked = false AND turn IS NULL
         ORDER BY priority DESC, id LIMIT %(limit)s
    """)

    def without_turn(self, queue: str, *, limit: int) -> list[int]:
        """Return messages that adopt() has not reached. This may read the whole backlog."""
        return [id for (id,) in self.WITHOUT_TURN.all(self.connection, queue=queue, limit=limit)]

    ADOPT_ONE: Statement = Statement(
        "UPDATE mqlite_messages SET turn = 0, state = state WHERE id = %(id)s AND turn IS NULL"
    )

    def adopt_one(self, id: int) -> None:
        """Let the message take turns."""
        self.ADOPT_ONE.run(self.connection, id=id)

    PUT_FIRST: Statement = Statement(
        "UPDATE mqlite_messages SET turn = -visible_at WHERE id = %(id)s AND turn + 0 = 0"
    )

    def put_first(self, id: int) -> None:
        """Admit a message that this transaction has activated, ahead of all positive turns."""
        self.PUT_FIRST.run(self.connection, id=id)

    MAY_HAVE_TURN: Statement = Statement(f"""
        SELECT CASE
            WHEN (SELECT m.id FROM mqlite_messages AS m
                   WHERE m.queue = %(queue)s AND {IS_ADMITTED}
                     AND (m.expires_at = 0 OR m.expires_at > %(now)s)
                   ORDER BY m.priority DESC, m.turn, m.id LIMIT 1) IS NOT NULL THEN true
            WHEN (SELECT key FROM mqlite_dedup WHERE queue = %(queue)s AND {IS_NOTE}
                   ORDER BY key LIMIT 1) IS NOT NULL THEN true
            ELSE (SELECT count(*) FROM ({FRONT}) AS front
                   WHERE (SELECT turn IS NULL FROM mqlite_messages WHERE id = front.id)) > 0 END
    """)

    def may_have_turn(self, queue: str, *, now: int) -> bool:
        """Return whether a message is admitted, or the next claim may admit one. Reads only."""
        return bool(self.MAY_HAVE_TURN.value(self.connection, queue=queue, now=now))

    NOTED_QUEUES: Statement = Statement(f"""
        SELECT name FROM mqlite_queues
         WHERE (SELECT key FROM mqlite_dedup WHERE queue = name AND {IS_NOTE}
                 ORDER BY key LIMIT 1) IS NOT NULL
    """)

    def noted_queues(self) -> list[str]:
        """Return the queues for which admit() has work."""
        return [name for (name,) in self.NOTED_QUEUES.all(self.connection)]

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
        """Return the queues with a limit per key in which a message is due or awaits a token."""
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
            within_limits=True,
            secret=secret,
            worker=worker,
            lock_duration=lock_duration,
        )
        return in_claim_order(rows)

    def delete_chosen(self, queue: str, ids: Sequence[int], *, now: int) -> list[MessageRow]:
        """Delete candidates and return them, as claim.claim_and_delete() does."""
        rows = self.DELETE_CHOSEN.all(
            self.connection, queue=queue, ids=self.array(ids), now=now, within_limits=True
        )
        return in_claim_order(rows)

    def withdraw(self, ids: Sequence[int]) -> None:
        """Make admitted candidates wait until the end of a lease or of a hold notes their key.

        This writes no note: admit() ignores holds, and would admit them again at once.
        """
        self.WITHDRAW.run(self.connection, ids=self.array(ids))

    def schedule(self, times: Mapping[int, int]) -> None:
        """Schedule each admitted candidate for the time of its key's next token."""
        self.SCHEDULE.run(self.connection, ids=self.array(times), times=json.dumps(times))

    def apply_options(self, queue: str, *, now: int) -> None:
        """Note the keys that wait for a lease or a token, because their limits have changed."""
        self.RELEASE_SCHEDULED.run(self.connection, queue=queue, now=now)
        self.NOTE_KEYS_IN_FLIGHT.run(self.connection, queue=queue)

    def buckets(self, queue: str, keys: Iterable[str], rate: Rate, now: int) -> dict[str, Bucket]:
        """Return the token bucket of each limit key at `now`. Without a row, it is full."""
        full = Bucket(rate=rate, level=rate.count * rate.period_ms, updated_at=now)
        buckets = dict.fromkeys(keys, full)
        names = self.array(f"rate:{key}" for key in buckets)
        for name, stored in self.BUCKETS.all(self.connection, queue=queue, names=names, now=now):
            count, period_ms, level, updated_at = json.loads(stored)
            then = Rate(count=count, period_ms=period_ms)
            bucket = Bucket(rate=then, level=level, updated_at=updated_at)
            buckets[name.removeprefix("rate:")] = bucket.with_rate(rate).at(now)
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
