"""Locks on ordering groups, keys and rows. docs/development/internals.md has their order.

mqlite_lock() locks an attempt id, a unique key or a group by its 64-bit hash. The first 32 names in
a transaction get advisory locks. Because the server's lock table is small, each further name locks
a row instead: an expired receipt for message 0, which the reaper deletes later. Another advisory
lock signals this overflow, and other transactions on that queue then lock the name and its row.

A failed attempt to lock a row takes 1 ms, so after 100 failures a sweep tries only a random sample
of that queue's names. An unlocked group behind 1,000 locked ones is reached after about ten sweeps.

For rows that raw SQL writes, the triggers lock one of 1,024 buckets instead of the name.
mqlite_lock() also takes that bucket in shared mode, so that the two exclude each other.
"""

from collections.abc import Iterable, Sequence

from .statement import Connection, Statement

# The kinds of names that mqlite_lock() locks until the end of the transaction.
ATTEMPTS = 1836149763
UNIQUE_KEYS = 1836149762
GROUPS = 1836149761

QUEUES = 1836149764
"""The advisory lock that senders share, and that a change of their queue takes exclusively."""

LISTENERS = 1836149765
"""The shared advisory lock that a listener holds to request a notification for each enqueue."""

QUEUE_LOCK = (
    f"(SELECT pg_advisory_xact_lock_shared({QUEUES}, mqlite_bucket(%(queue)s, ''))) IS NOT NULL"
)
"""A true condition that makes a new sender wait behind mqlite_lock_queue().

A statement that locks the row of a queue FOR KEY SHARE has it, because that lock alone would
overtake the waiting change.
"""

LOCK_NAMES = Statement("SELECT mqlite_lock_all(%(kind)s, %(queues)s::text[], %(names)s::text[])")


def lock_names(connection: Connection, kind: int, names: Iterable[tuple[str, str]]) -> None:
    """Lock names, each with its queue, in a fixed order and until the end of the transaction."""
    pairs = list(names)
    if pairs:
        LOCK_NAMES.all(
            connection,
            kind=kind,
            queues=[queue for queue, _ in pairs],
            names=[name for _, name in pairs],
        )


# Whoever adds a message to an ordering group, ends its head or returns a message to it holds the
# lock of the group. Take it in a statement of its own, before the rows: the next statement then
# sees what the previous holder has committed. The exception is a head for which
# lock_or_pass_group() has failed.
GROUPS_OF_MESSAGES = """SELECT mqlite_lock_all(%(kind)s, array_agg(queue), array_agg(line))
      FROM mqlite_messages
     WHERE id = ANY (%(ids)s::bigint[]) AND line IS NOT NULL
       AND id::text IS DISTINCT FROM current_setting('mqlite.unlocked', true)"""

LOCK_GROUPS_OF = Statement(GROUPS_OF_MESSAGES)


def lock_groups_of(connection: Connection, ids: Sequence[int]) -> None:
    """Lock the groups of these messages. If one moves meanwhile, a trigger locks its new group."""
    LOCK_GROUPS_OF.all(connection, kind=GROUPS, ids=list(ids))


GROUP_IS_FREE = f"(e.line IS NULL OR mqlite_try_lock({GROUPS}, e.queue, e.line))"
"""The condition that nobody else uses the group of the message `e`, whose lock it takes."""

# The sub-select of the ordering groups is part of the condition of the rows, so the groups are
# locked first.
MESSAGES_AFTER_THEIR_GROUPS = f"""SELECT id FROM mqlite_messages
     WHERE id = ANY (%(ids)s::bigint[])
       AND (SELECT count(locked) FROM ({GROUPS_OF_MESSAGES}) AS lines (locked)) >= 0
     ORDER BY id"""

# FOR NO KEY UPDATE does not wait for a transaction that stores a row which refers to the message. A
# handler may have such a transaction open for long, and its lease must be renewed meanwhile.
LOCK_MESSAGES_TO_UPDATE = Statement(f"""
    SELECT greatest(%(now)s, mqlite_now())
      FROM (SELECT count(*)
              FROM ({MESSAGES_AFTER_THEIR_GROUPS} FOR NO KEY UPDATE) AS locked) AS finished
""")

LOCK_MESSAGES_TO_DELETE = Statement(f"""
    SELECT greatest(%(now)s, mqlite_now())
      FROM (SELECT count(*)
              FROM ({MESSAGES_AFTER_THEIR_GROUPS} FOR UPDATE) AS locked) AS finished
""")


def lock_messages(connection: Connection, ids: Iterable[int], *, now: int, to_delete: bool) -> int:
    """Lock the groups of the messages, then their rows by id; return the time after the last wait.

    The time is that of the server, but not before `now`.
    """
    statement = LOCK_MESSAGES_TO_DELETE if to_delete else LOCK_MESSAGES_TO_UPDATE
    return int(statement.value(connection, kind=GROUPS, ids=list(ids), now=now))


LOCK_ROWS = Statement("""
    SELECT greatest(%(now)s, mqlite_now())
      FROM (SELECT count(*)
              FROM (SELECT id FROM mqlite_messages
                     WHERE id = ANY (%(ids)s::bigint[])
                     ORDER BY id
                       FOR UPDATE) AS locked) AS finished
""")


def lock_rows(connection: Connection, ids: Iterable[int], *, now: int) -> int:
    """Lock finished messages to delete them, as lock_messages() does but without their groups."""
    return int(LOCK_ROWS.value(connection, ids=list(ids), now=now))
