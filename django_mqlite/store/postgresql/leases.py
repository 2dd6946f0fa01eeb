"""End leases without a settle: those that expired, those of a dead worker, and single ones."""

from collections.abc import Sequence

from ...types import Lease
from ..rows import Released
from ..rules import MAX_UNCOUNTED_INTERRUPTIONS
from ..sqlite.leases import HELD_TOKEN, NO_LEASE, released_rows
from ..statement import Connection, Statement
from .base import LINE_IS_FREE, lease_arrays, lock_messages
from .settle import APPEND_ERROR

__all__ = [
    "APPEND_FAILED_DELIVERY",
    "ENDED_LEASES",
    "HELD_TOKEN",
    "INTERRUPT",
    "RELEASED_COLUMNS",
    "RELEASE_EXPIRED_LEASES",
    "RELEASE_LEASE",
    "RELEASE_WORKER",
    "ended_leases",
    "interrupt",
    "release_expired_leases",
    "release_lease",
    "release_worker",
    "released_rows",
]

RELEASED_COLUMNS = ", ".join(f"m.{column}" for column in Released._fields)
"""The columns returned by statements that end leases or messages."""


# The entry of `errors` for a delivery that ends without a settle.
APPEND_FAILED_DELIVERY = (
    APPEND_ERROR
    + """jsonb_build_object(
                   'class', %(error_class)s::text,
                   'message', %(reason)s::text,
                   'delivery', m.delivery_count,
                   'worker', m.locked_by,
                   'started_at', m.locked_at,
                   'failed_at', %(now)s::bigint))"""
)

# Shared by every statement that ends a lease without a settle. The delivery was counted when it was
# claimed, so a message whose worker dies each time still reaches its limit. A statement that uses
# this text defines `at_limit` (true if no delivery is left) for the row `m`.
END_LEASE = (
    """
       SET state = CASE WHEN at_limit THEN 'dead_lettered' ELSE 'active' END,
           finished_at = CASE WHEN at_limit THEN %(now)s ELSE 0 END,
           dead_letter_reason = CASE WHEN at_limit THEN 'MaxDeliveryCountExceeded' END,
           errors = """
    + APPEND_FAILED_DELIVERY
    + """,
           """
    + NO_LEASE
)

AT_LIMIT = "e.delivery_count >= coalesce(nullif(e.max_delivery_count, 0), q.max_delivery_count)"
"""The condition that the message `e` of the queue `q` has had its last delivery."""

# Served by mqlite_messages_locked (queue, locked_until) WHERE state = 'locked'. A sweep never
# waits: it leaves out rows and lines that another transaction uses, so several reapers share the
# work, and an open transaction delays only its own messages.
RELEASE_EXPIRED_LEASES = Statement(
    """
    WITH expired AS MATERIALIZED (
        SELECT e.id AS target_id, """
    + AT_LIMIT
    + """ AS at_limit
          FROM mqlite_queues AS q
          JOIN mqlite_messages AS e ON e.queue = q.name
         WHERE e.state = 'locked' AND e.locked_until <= %(now)s AND """
    + LINE_IS_FREE
    + """
         LIMIT %(limit)s
           FOR NO KEY UPDATE OF e SKIP LOCKED)
    UPDATE mqlite_messages AS m
    """
    + END_LEASE
    + """,
           dead_letter_description =
               CASE WHEN at_limit
                    THEN 'the lease of delivery ' || m.delivery_count || ' expired' END
      FROM expired
     WHERE m.id = target_id AND m.state || '' = 'locked' AND m.locked_until <= %(now)s
    RETURNING """
    + RELEASED_COLUMNS,
)


def release_expired_leases(connection: Connection, *, now: int, limit: int) -> list[Released]:
    """Return at most `limit` expired leases to their queues, or dead-letter their messages."""
    rows = RELEASE_EXPIRED_LEASES.all(
        connection,
        now=now,
        limit=limit,
        error_class="django_mqlite.exceptions.LeaseExpired",
        reason="the worker neither settled nor renewed in time",
    )
    return released_rows(rows)


# A worker that is known to be dead cannot settle, so its leases end before they expire. Few
# messages are locked at the same time, so the worker's name needs no index.
RELEASE_WORKER = Statement(
    """
    WITH orphaned AS MATERIALIZED (
        SELECT e.id AS target_id, """
    + AT_LIMIT
    + """ AS at_limit
          FROM mqlite_queues AS q
          JOIN mqlite_messages AS e ON e.queue = q.name
         WHERE e.state = 'locked' AND e.locked_by = %(worker)s AND """
    + LINE_IS_FREE
    + """
         LIMIT %(limit)s
           FOR NO KEY UPDATE OF e SKIP LOCKED)
    UPDATE mqlite_messages AS m
    """
    + END_LEASE
    + """,
           dead_letter_description =
               CASE WHEN at_limit
                    THEN 'the worker of delivery ' || m.delivery_count || ' died' END
      FROM orphaned
     WHERE m.id = target_id AND m.state || '' = 'locked' AND m.locked_by = %(worker)s
    RETURNING """
    + RELEASED_COLUMNS,
)


def release_worker(
    connection: Connection, worker: str, *, reason: str, now: int, limit: int
) -> list[Released]:
    """Return at most `limit` messages of `worker` to their queues or the dead letters."""
    rows = RELEASE_WORKER.all(
        connection,
        worker=worker,
        error_class="django_mqlite.exceptions.WorkerDied",
        reason=reason,
        now=now,
        limit=limit,
    )
    return released_rows(rows)


# A read of a worker's own leases. A settle that is not committed yet has ended no lease.
ENDED_LEASES = Statement(
    """
    SELECT lease.token, m.dead_letter_reason
      FROM unnest(%(ids)s::bigint[], %(tokens)s::text[], %(queues)s::text[])
           AS lease (id, token, queue)
      LEFT JOIN mqlite_messages AS m ON m.id = lease.id
     WHERE m.lock_token IS DISTINCT FROM lease.token
    """,
)


def ended_leases(connection: Connection, leases: Sequence[Lease]) -> dict[str, str | None]:
    """Return the tokens of those leases that have ended, with the dead-letter reason if any."""
    return dict(ENDED_LEASES.all(connection, **lease_arrays(leases)))


RELEASE_LEASE = Statement(
    """
    UPDATE mqlite_messages AS m
    """
    + END_LEASE
    + """,
           dead_letter_description =
               CASE WHEN at_limit
                    THEN 'the lease of delivery ' || m.delivery_count
                         || ' was released manually' END
      FROM (SELECT e.id AS target_id, """
    + AT_LIMIT
    + """ AS at_limit
              FROM mqlite_messages AS e JOIN mqlite_queues AS q ON q.name = e.queue
             WHERE e.id = %(id)s) AS target
     WHERE m.id = target_id AND m.lock_token = %(lock_token)s AND m.state || '' = 'locked'
    RETURNING """
    + RELEASED_COLUMNS,
)


def release_lease(
    connection: Connection, id: int, lock_token: str, *, reason: str, now: int
) -> list[Released]:
    """Return the message to its queue or the dead letters; [] if the lease has ended."""
    rows = RELEASE_LEASE.all(
        connection,
        id=id,
        lock_token=lock_token,
        error_class="django_mqlite.exceptions.LeaseReleased",
        reason=reason,
        now=lock_messages(connection, [id], now=now),
    )
    return released_rows(rows)


INTERRUPTED_COLUMNS = RELEASED_COLUMNS.replace(
    "m.delivery_count", "m.delivery_count + (m.interruptions <= %(max_uncounted)s)::int"
)

# The claim counted the delivery, and this statement undoes that: the message is not to blame for a
# worker that has to stop. The limit is for a message that makes its worker stop each time. The
# statement returns the count as it was during the delivery.
INTERRUPT = Statement(
    """
    UPDATE mqlite_messages AS m
    """
    + END_LEASE
    + """,
           dead_letter_description =
               CASE WHEN at_limit
                    THEN 'delivery ' || m.delivery_count || ' was interrupted, as were '
                         || m.interruptions || ' before' END,
           delivery_count = m.delivery_count - uncounted::int,
           interruptions = m.interruptions + 1
      FROM (SELECT e.id AS target_id, lease.token, lease.queue AS lease_queue,
                   e.interruptions < %(max_uncounted)s AS uncounted,
                   e.interruptions >= %(max_uncounted)s AND """
    + AT_LIMIT
    + """ AS at_limit
              FROM unnest(%(ids)s::bigint[], %(tokens)s::text[], %(queues)s::text[])
                   AS lease (id, token, queue)
              JOIN mqlite_messages AS e ON e.id = lease.id
              JOIN mqlite_queues AS q ON q.name = e.queue) AS target
     WHERE m.id = target_id AND m.lock_token = token AND m.queue = lease_queue
       AND m.state || '' = 'locked' AND m.locked_until > %(now)s
    RETURNING """
    + INTERRUPTED_COLUMNS,
)


def interrupt(
    connection: Connection, leases: Sequence[Lease], *, reason: str, now: int
) -> list[Released]:
    """Return the messages to their queues without counting the delivery; ignore lost leases.

    After MAX_UNCOUNTED_INTERRUPTIONS the delivery counts and can reach the delivery limit.
    """
    rows = INTERRUPT.all(
        connection,
        error_class="django_mqlite.exceptions.Interrupted",
        reason=reason,
        now=lock_messages(connection, [lease.id for lease in leases], now=now),
        max_uncounted=MAX_UNCOUNTED_INTERRUPTIONS,
        **lease_arrays(leases),
    )
    return released_rows(rows)
