"""Turns: the order of claims in a queue that is fair, or has limits or pauses for keys.

Each message of such a queue has a key: its limit key, its group, or '' for all others. A claim
reads only the first few messages of each key, so a backlog costs nothing. `turn` has four states:

- *untracked*, NULL: the queue does not use turns, or the message has yet to be *backfilled* to 0.
- *unadmitted*, 0: claims ignore the message. It is in its key's backlog, or is not active.
- *admitted*, positive: claims read the message, by priority and then lowest turn first.
- *reserved*, `-visible_at`: the message is scheduled until its key's rates allow it, and the key
  admits no other. Once active, it counts as admitted, and its negative turn puts it first.

A key admits up to 64 messages, but normally one if the queue is fair or the key has a rate. A
paused key admits none, and admit() passes over the head of a paused group. That only saves work:
limits/choice.py enforces the limits, given each key's leases and cancellation leases.

Whenever a message changes state, a trigger marks its key *dirty* with a row in mqlite_dedup.
admit() deletes those rows and recomputes the admitted messages of their keys. The mark commits with
the change, so a crash loses none, and a sender does not need to lock the key.
"""

import json
from abc import abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any, Protocol

from ...limits.choice import Candidate
from ...limits.rates import MAX_RATE_PERIOD_MS
from ..base.rows import MessageRow, in_claim_order
from ..base.rules import (
    BATCH_BYTES,
    COUNT_STARTS,
    HOLDS_KEYS,
    IS_LARGE,
    NEW_TURN,
    UNFINISHED,
    union_of_states,
)
from ..base.statement import Statement, Template
from ..base.subject import Subject
from ..cancellation_leases import CANCELLATIONS_OF_QUEUE

MAX_DIRTY_KEYS = 1_000
"""The maximum number of dirty keys that one call of admit() handles."""

BACKFILL_ROWS = 2_000
"""The rows of any queue that one step of a backfill reads."""

KEY = "coalesce('key:' || {0}limit_key, 'group:' || {0}line, '')"
"""The key of a message as the index mqlite_messages_key has it; format it with a column prefix."""

IN_KEY_INDEX = "m.turn IS NOT NULL AND m.finished_at = 0 AND NOT m.blocked"
IS_ADMITTED = "m.turn <> 0 AND m.state || '' = 'active' AND NOT m.blocked"
"""The conditions of the indexes mqlite_messages_key and mqlite_messages_admitted."""

# The first comparison is the range that mqlite_messages_key serves.
IS_RESERVED = "m.turn < 0 AND m.turn = -m.visible_at"

IS_UNPAUSED = "(SELECT NOT paused FROM mqlite_queues WHERE name = %(queue)s)"

IS_DIRTY_KEY = "key >= 'turn:' AND key < 'turn;'"

CLAIMED_TURN = f"turn = (SELECT {NEW_TURN} FROM mqlite_queues WHERE name = %(queue)s)"

# A message is untracked if it is older than the queue's options. No index finds those. In a large
# backlog, each claim backfills one batch from the id `backfill_from`, and the front of the queue.
FRONT = """SELECT id FROM mqlite_messages
                WHERE queue = %(queue)s AND state = 'active' AND blocked = false
                ORDER BY priority DESC, id LIMIT 100"""

M_STARTS = COUNT_STARTS.format("m.lock_token")

LEASES_OF_KEY = f"""(SELECT {M_STARTS} FROM mqlite_messages AS m
                 WHERE m.queue = %(queue)s AND {KEY.format("m.")} = 'key:' || e.limit_key
                   AND {IN_KEY_INDEX} AND m.state || '' = 'locked')"""
"""The number of leases and running lists with the limit key of the message `e`."""


HEADS = f"""SELECT id, priority, limit_key, 0, group_id, cost, {IS_LARGE} FROM mqlite_messages
         WHERE queue = %(queue)s AND state = 'active' AND $unblocked
           AND (expires_at = 0 OR expires_at > %(now)s)
         ORDER BY priority DESC, id LIMIT %(limit)s"""

HAS_ACTIVE = """(SELECT id FROM mqlite_messages
                  WHERE queue = name AND state = 'active' AND blocked = false
                    AND (expires_at = 0 OR expires_at > %(now)s)
                  ORDER BY priority DESC, id LIMIT 1) IS NOT NULL"""

IN_STATE = "FROM mqlite_messages WHERE queue = %(queue)s AND state = '{state}'"
UNFINISHED_STATES = ("active", "locked", "scheduled", "deferred")

# The sum keeps the planner from searching the primary key, which may pass millions of other rows.
LOWEST_IDS = union_of_states(f"SELECT min(id + 0) AS id {IN_STATE}", UNFINISHED_STATES)

UNFINISHED_SIZES = union_of_states(
    f"SELECT id, CASE WHEN turn IS NULL THEN length(body) END {IN_STATE}", UNFINISHED_STATES
)

UNTRACKED_SIZES = union_of_states(
    f"SELECT id, length(body) {IN_STATE} AND turn IS NULL AND blocked = false", ("locked", "active")
)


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
    MARK_DIRTY: Statement
    BACKFILL: Statement
    HEADS: Statement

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

    def heads(self, queue: str, *, now: int, limit: int) -> list[Candidate]:
        """Return the first messages of a queue that takes no turns."""
        rows = self.HEADS.all(self.connection, queue=queue, now=now, limit=limit)
        return list(map(Candidate._make, rows))

    def backfill_front(self, queue: str) -> bool:
        """Backfill untracked messages at the front of the queue; return False if it has none."""
        return self.BACKFILL_FRONT.run(self.connection, queue=queue) > 0

    START_BACKFILL: Statement = Statement(f"""
        UPDATE mqlite_queues
           SET backfill_from = coalesce((SELECT min(id) FROM ({LOWEST_IDS}) AS firsts), 0)
         WHERE name = %(queue)s
    """)

    FIRST_UNFINISHED: Statement = Statement(f"{UNFINISHED_SIZES} LIMIT {BACKFILL_ROWS}")

    def start_turns(self, queue: str) -> None:
        """Backfill a queue that begins to take turns; of a large backlog, only the first batch."""
        self.MARK_IN_FLIGHT_DIRTY.run(self.connection, queue=queue)
        if self._backfill(self.FIRST_UNFINISHED.all(self.connection, queue=queue)):
            self.START_BACKFILL.run(self.connection, queue=queue)
        else:
            self.CONTINUE_BACKFILL.run(self.connection, queue=queue, id=0)

    # On SQLite, reading `turn` reads past the body, so the other conditions come first.
    NEXT_BATCH: Statement = Statement(f"""
        SELECT id, CASE WHEN queue = %(queue)s AND {UNFINISHED} AND turn IS NULL
                        THEN length(body) END
          FROM mqlite_messages WHERE id >= %(first_id)s ORDER BY id LIMIT {BACKFILL_ROWS}
    """)

    CONTINUE_BACKFILL: Statement = Statement(
        "UPDATE mqlite_queues SET backfill_from = %(id)s WHERE name = %(queue)s"
    )

    def continue_backfill(self, queue: str, first_id: int) -> bool:
        """Backfill the batch that begins with this id; return True if more may follow."""
        rows = self.NEXT_BATCH.all(self.connection, queue=queue, first_id=first_id)
        next_id = self._backfill(rows)
        self.CONTINUE_BACKFILL.run(self.connection, queue=queue, id=next_id)
        return next_id > 0

    UNTRACKED: Statement = Statement(f"{UNTRACKED_SIZES} LIMIT {BACKFILL_ROWS}")

    def untracked(self, queue: str) -> list[int]:
        """Return a batch of running or due untracked messages. This may read the whole backlog."""
        return _first_batch(self.UNTRACKED.all(self.connection, queue=queue))[0]

    def backfill(self, ids: Sequence[int]) -> None:
        """Make untracked messages unadmitted, and mark their keys dirty."""
        if ids:
            self.BACKFILL.run(self.connection, ids=self.array(ids))

    def _backfill(self, rows: Sequence[tuple[Any, ...]]) -> int:
        ids, next_id = _first_batch(rows)
        self.backfill(ids)
        return next_id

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

    HOLDING_QUEUES: Statement = Statement(
        f"SELECT name FROM mqlite_queues WHERE NOT paused AND {HOLDS_KEYS} AND {HAS_ACTIVE}"
    )

    def holding_queues(self, *, now: int) -> list[str]:
        """Return the queues in which a key may hold back a message that is due."""
        return [name for (name,) in self.HOLDING_QUEUES.all(self.connection, now=now)]

    # `turn + visible_at = 0` means reserved, written as a sum so that no index is searched by it.
    # With pauses, an active message may wait for ever, unless a lease can be the reason.
    WAITING_QUEUES: Statement = Statement(f"""
        SELECT name FROM mqlite_queues
         WHERE NOT paused AND {HOLDS_KEYS}
           AND ({HAS_ACTIVE}
                AND (NOT has_key_rules OR {CANCELLATIONS_OF_QUEUE} > 0
                     OR (SELECT id FROM mqlite_messages WHERE queue = name AND state = 'locked'
                            AND limit_key IS NOT NULL
                          ORDER BY locked_until LIMIT 1) IS NOT NULL)
                OR (SELECT id FROM mqlite_messages
                     WHERE queue = name AND state = 'scheduled' AND turn + visible_at = 0
                       AND visible_at <= %(now)s + CASE WHEN has_key_rules OR key_cost_rates <> ''
                                                        THEN {MAX_RATE_PERIOD_MS}
                                                        ELSE key_rate_period_ms END
                     ORDER BY visible_at LIMIT 1) IS NOT NULL)
    """)

    def waiting_queues(self, *, now: int) -> list[str]:
        """Return the queues in which a message may wait for a slot or a rate of its key."""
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
        """Make each admitted candidate reserved until its key's rates allow it."""
        self.RESERVE.run(self.connection, ids=self.array(times), times=json.dumps(times))

    def end_reservation(self, queue: str, limit_key: str, *, now: int) -> None:
        """Return the key's reserved message to its backlog, because its rates have changed."""
        self.END_RESERVATION.run(self.connection, queue=queue, key=f"key:{limit_key}", now=now)

    def mark_dirty(self, queue: str, key: str) -> None:
        """Make the next admit() recompute a key, given in the form of KEY."""
        self.MARK_DIRTY.run(self.connection, queue=queue, key=key)

    def review_key(self, queue: str, limit_key: str, *, now: int) -> None:
        """Apply changed limits or pauses of a key to its waiting messages."""
        self.end_reservation(queue, limit_key, now=now)
        self.mark_dirty(queue, f"key:{limit_key}")

    # Served by mqlite_messages_head (queue, line).
    KEY_OF_HEAD: Statement = Template(f"""
        SELECT {KEY.format("")} FROM mqlite_messages
         WHERE queue = %(queue)s AND line = %(line)s AND $unblocked AND {UNFINISHED}
    """)

    def review_group(self, queue: str, group: str, *, now: int) -> None:
        """Apply a changed pause of a group. Its head may have reserved the rates of its key."""
        for line in (group, ""):  # the second is that of a strict_fifo queue
            for (key,) in self.KEY_OF_HEAD.all(self.connection, queue=queue, line=line):
                self.END_RESERVATION.run(self.connection, queue=queue, key=key, now=now)
                self.mark_dirty(queue, key)

    def apply_options(self, queue: str, *, now: int) -> None:
        """Mark the keys that wait for a lease or a rate dirty, because their limits changed."""
        self.ACTIVATE_RESERVED.run(self.connection, queue=queue, now=now)
        self.MARK_IN_FLIGHT_DIRTY.run(self.connection, queue=queue)


def _first_batch(rows: Sequence[tuple[Any, ...]]) -> tuple[list[int], int]:
    """Return the untracked ids that fit into a batch, and the id after them; 0 if none follows.

    Each row has an id, and the size of its message if that is untracked.
    """
    ids: list[int] = []
    total = 0
    for id, size in rows:
        if total >= BATCH_BYTES:
            return ids, id
        if size is not None:
            ids.append(id)
            total += size
    return ids, rows[-1][0] + 1 if len(rows) == BACKFILL_ROWS else 0
