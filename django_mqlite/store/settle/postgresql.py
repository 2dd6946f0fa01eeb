"""The statements for settles on PostgreSQL."""

from collections.abc import Mapping

from ...types import Completion, Lease, State
from ..base.fence import FENCE, LEASE_INDEX, POSTGRESQL_BATCH_FENCE
from ..base.postgresql import ERRORS, PostgreSQL
from ..base.rows import SettleResult
from ..base.rules import MAX_ERRORS, RECEIPT_LIFE_MS
from ..base.statement import Statement
from . import common
from .common import RETRY_OR_DEAD_LETTER

ERRORS_OR_NULL = f"CASE WHEN errors IS NOT NULL THEN {ERRORS} END"

APPEND_ERROR = f"""CASE WHEN jsonb_array_length({ERRORS}) >= {MAX_ERRORS}
                    THEN {ERRORS} - 0
                    ELSE {ERRORS} END || jsonb_build_array("""
"""The beginning of an expression that appends an error to the column `errors`."""

RETENTION = f"""coalesce((%(retains)s::bigint[])[{LEASE_INDEX}],
                        (SELECT retain_completed_ms FROM mqlite_queues WHERE name = m.queue))"""

INSERT_RECEIPTS = """INSERT INTO mqlite_settlement_receipts
               (message, lock_token, queue, verb, arguments, expires_at)
        SELECT id, lock_token, queue, 'complete', '', %(expires_at)s"""


class PostgreSQLSettle(PostgreSQL, common.Settle):
    WRITE_RECEIPTS = Statement("""
        INSERT INTO mqlite_settlement_receipts
               (message, lock_token, queue, verb, arguments, expires_at)
        SELECT id, token, queue, %(verb)s::text, %(arguments)s::text, %(expires_at)s::bigint
          FROM unnest(%(ids)s::bigint[], %(tokens)s::text[], %(queues)s::text[])
               AS lease (id, token, queue)
    """)

    # Runs after the fenced write, which waits for another transaction that settles the same lease:
    # the receipt of that transaction is visible by then. Expired receipts are ignored; the reaper
    # deletes them later.
    REPLAYED = Statement("""
        SELECT r.queue, r.message, r.lock_token
          FROM unnest(%(ids)s::bigint[], %(tokens)s::text[], %(queues)s::text[])
               AS lease (id, token, queue)
         CROSS JOIN LATERAL (SELECT queue, message, lock_token, verb, arguments, expires_at
                               FROM mqlite_settlement_receipts
                              WHERE message = lease.id AND lock_token = lease.token OFFSET 0) AS r
         WHERE r.queue = lease.queue
           AND r.verb = %(verb)s AND r.arguments = %(arguments)s
           AND r.expires_at > %(now)s
    """)

    # A single message is completed as a batch of one, so there is one statement and one query plan.
    # A completion may set how long its message is kept; otherwise the queue decides.
    COMPLETE = Statement(f"""
        WITH done AS (
            DELETE FROM mqlite_messages AS m
             WHERE {POSTGRESQL_BATCH_FENCE} AND {RETENTION} = 0
            RETURNING m.id, m.lock_token, m.queue)
        {INSERT_RECEIPTS} FROM done
        RETURNING queue, message, lock_token
    """)

    # For the messages that COMPLETE has left, even if their queue's retention has changed since.
    # The statement still sees the rows as they were before its own write, with their tokens.
    RETAIN = Statement(f"""
        WITH done AS (
            UPDATE mqlite_messages AS m
               SET state = 'completed', finished_at = %(now)s, kept_until = %(now)s + {RETENTION},
                   result = (%(results)s::text[])[{LEASE_INDEX}]::json,
                   lock_token = NULL, locked_until = 0
             WHERE {POSTGRESQL_BATCH_FENCE}
            RETURNING m.id)
        {INSERT_RECEIPTS}
          FROM mqlite_messages WHERE id = ANY (ARRAY(SELECT id FROM done))
        RETURNING queue, message, lock_token
    """)

    def complete(
        self, completions: Mapping[Lease, Completion], *, now: int
    ) -> dict[Lease, SettleResult]:
        now = self.lock_messages([lease.id for lease in completions], now=now, to_delete=True)
        retains = [completion.retain_ms for completion in completions.values()]
        values = {
            **self.lease_values(completions),
            "retains": retains,
            "results": [completion.result for completion in completions.values()],
            "now": now,
            "expires_at": now + RECEIPT_LIFE_MS,
        }
        rows = [] if all(retains) else self.COMPLETE.all(self.connection, **values)
        if len(rows) < len(completions):
            rows += self.RETAIN.all(self.connection, **values)
        completed = {Lease(queue=queue, id=id, lock_token=token) for queue, id, token in rows}
        results = {
            lease: SettleResult(State.COMPLETED) for lease in completions if lease in completed
        }
        missed = [lease for lease in completions if lease not in completed]
        repeated = self.replayed(missed, "complete", "", now=now) if missed else frozenset()
        return results | dict.fromkeys(repeated, SettleResult(State.COMPLETED, repeated=True))

    # The delivery limit is the message's own, or else the queue's. The head of an ordering group
    # keeps its place while it waits.
    ABANDON = Statement(f"""
        UPDATE mqlite_messages AS m
           SET {RETRY_OR_DEAD_LETTER},
               dead_letter_description =
                   CASE WHEN m.delivery_count >= delivery_limit
                        THEN coalesce(%(error)s::jsonb ->> 'message',
                                      'abandoned ' || m.delivery_count || ' times') END,
               errors = CASE WHEN %(error)s::jsonb IS NULL THEN {ERRORS_OR_NULL}
                             ELSE {APPEND_ERROR}%(error)s::jsonb) END,
               lock_token = NULL, locked_by = NULL, locked_at = 0, locked_until = 0
          FROM (SELECT coalesce(nullif(mqlite_messages.max_delivery_count, 0),
                                mqlite_queues.max_delivery_count) AS delivery_limit
                  FROM mqlite_messages JOIN mqlite_queues ON name = queue
                 WHERE id = %(id)s) AS target
         WHERE {FENCE}
        RETURNING state, visible_at, dead_letter_reason
    """)

    REJECT = Statement(f"""
        UPDATE mqlite_messages
           SET state = 'dead_lettered', finished_at = %(now)s,
               dead_letter_reason = %(reason)s::text,
               dead_letter_description = %(description)s::text,
               errors = CASE WHEN %(error)s::jsonb IS NULL THEN {ERRORS_OR_NULL}
                             ELSE {APPEND_ERROR}%(error)s::jsonb) END,
               lock_token = NULL, locked_by = NULL, locked_at = 0, locked_until = 0
         WHERE {FENCE}
        RETURNING state, visible_at, dead_letter_reason
    """)
