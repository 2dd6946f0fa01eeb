"""The fence: the condition under which the holder of a lease may write to its message.

Both databases share the fence for one lease, and each has one for a batch. A statement puts it on
the row that it writes: after a wait, PostgreSQL checks only that row again. The state is not
compared, because a constraint ensures that only a locked message has a token.

tests/store/test_fence.py runs every statement that takes a lease.
"""

from .rules import IS_HELD

# `|| ''` hides the indexes that begin with the queue, so that the row is found by its id.
HAS_LEASE = "id = %(id)s AND queue || '' = %(queue)s AND lock_token = %(lock_token)s"
"""The condition that a message has the given lease, which may have expired."""

FENCE = f"{HAS_LEASE} AND {IS_HELD}"

# The same for any of the leases of `Subject.lease_values()`.

SQLITE_HAS_ANY_LEASE = """(id, lock_token, queue) IN (
                   SELECT json_extract(value, '$[0]'), json_extract(value, '$[1]'),
                          json_extract(value, '$[2]')
                     FROM json_each(%(leases)s))"""

SQLITE_BATCH_FENCE = f"{SQLITE_HAS_ANY_LEASE} AND {IS_HELD}"

SQLITE_TOKENS = "SELECT CAST(key AS INTEGER) AS message, value AS token FROM json_each(%(tokens)s)"

SQLITE_QUEUE_FENCE = f"(id, lock_token) IN ({SQLITE_TOKENS}) AND queue = %(queue)s AND {IS_HELD}"
"""The fence for one queue and a JSON object from id to token, which needs no json_extract()."""

LEASE_INDEX = "(%(places)s::jsonb -> (m.id || ' ' || m.queue || ' ' || m.lock_token))::int"
"""The index of the lease of the message `m` in PostgreSQL's arrays, or NULL."""

POSTGRESQL_HAS_ANY_LEASE = f"m.id = ANY (%(ids)s::bigint[]) AND {LEASE_INDEX} IS NOT NULL"

POSTGRESQL_BATCH_FENCE = f"{POSTGRESQL_HAS_ANY_LEASE} AND {IS_HELD}"
