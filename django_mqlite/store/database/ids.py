"""Compare the sequence of messages with the ids that are in use, and advance it.

This module belongs to both stores, and reads the tables of the optional apps if they exist.
"""

from collections.abc import Collection

from ..base.statement import Connection, Statement

SEQUENCE = "mqlite_messages_id_seq"
MESSAGES = "mqlite_messages"

# The rows of the other tables can outlive the message that they name. Finding theirs needs a scan.
HIGHEST_IDS = {
    MESSAGES: Statement("SELECT max(id) FROM mqlite_messages WHERE id > %(above)s"),
    "mqlite_dedup": Statement("SELECT max(message) FROM mqlite_dedup WHERE message > %(above)s"),
    "mqlite_settlement_receipts": Statement(
        "SELECT max(message) FROM mqlite_settlement_receipts WHERE message > %(above)s"
    ),
    "mqlite_steps": Statement("SELECT max(child) FROM mqlite_steps WHERE child > %(above)s"),
    "mqlite_celery": Statement(
        "SELECT max(CAST(name AS bigint)) FROM mqlite_celery WHERE kind = 'ended'"
    ),
}

READABLE = Statement("""
    SELECT name FROM unnest(%(names)s::text[]) AS name
     WHERE has_table_privilege(to_regclass(name), 'SELECT')
""")
SQLITE_TABLES = Statement("SELECT name FROM sqlite_master WHERE type = 'table'")

IS_SERIALIZABLE = Statement("SELECT current_setting('transaction_isolation') = 'serializable'")

# setval() would move the sequence back if enqueues passed `newest` just before it, so it is only
# for a gap that they cannot close meanwhile. nextval() only moves forward, and needs no UPDATE
# privilege; ten million calls take seconds. The lock keeps a second caller from closing the gap.
ADVANCE = """
    SELECT CASE WHEN gap <= 100000 OR (gap <= 10000000 AND NOT may_set)
                THEN (SELECT max(nextval('mqlite_messages_id_seq'))
                        FROM (SELECT generate_series(1, gap)) AS steps)
                ELSE setval('mqlite_messages_id_seq', newest) END
      FROM (SELECT newest, has_sequence_privilege('mqlite_messages_id_seq', 'UPDATE') AS may_set,
                   (SELECT newest - last_value + (NOT is_called)::int
                      FROM mqlite_messages_id_seq) AS gap
              FROM (SELECT newest, pg_advisory_xact_lock(1836149766) FROM target OFFSET 0) AS locked
            OFFSET 0) AS measured
     WHERE gap > 0"""

RESERVE_IDS = Statement(f"WITH target (newest) AS (SELECT %(newest)s::bigint) {ADVANCE}")

RESERVE_STORED_IDS = Statement(
    f"WITH target (newest) AS (SELECT max(id) FROM mqlite_messages) {ADVANCE}"
)

# The sequence has no row before the first message.
RESERVE_SQLITE_IDS = Statement("""
    REPLACE INTO sqlite_sequence (rowid, name, seq)
    SELECT max(rowid), 'mqlite_messages', max(coalesce(max(seq), 0), %(newest)s)
      FROM sqlite_sequence WHERE name = 'mqlite_messages'
""")


def readable_tables(connection: Connection) -> set[str]:
    """Return the tables with ids that exist and may be read, and SEQUENCE if that may be read."""
    if connection.vendor == "sqlite":
        tables = {name for (name,) in SQLITE_TABLES.all(connection)}
        return {SEQUENCE, *tables.intersection(HIGHEST_IDS)}
    return {name for (name,) in READABLE.all(connection, names=[SEQUENCE, *HIGHEST_IDS])}


def highest_id(connection: Connection, tables: Collection[str], *, above: int) -> int:
    """Return the highest id in these tables, but at least `above`."""
    queries = (query for table, query in HIGHEST_IDS.items() if table in tables)
    return max([above, *(query.integer(connection, above=above) or 0 for query in queries)])


def is_serializable(connection: Connection) -> bool:
    """Return whether the open transaction on PostgreSQL has the level SERIALIZABLE."""
    return bool(IS_SERIALIZABLE.value(connection))


def reserve_ids(connection: Connection, newest: int) -> None:
    """Advance the ids of messages to `newest`, unless they are past it."""
    statement = RESERVE_SQLITE_IDS if connection.vendor == "sqlite" else RESERVE_IDS
    statement.run(connection, newest=newest)


def without_sequence_reset(sql: str, resets: Collection[str]) -> str:
    """Return `sql`, or a replacement that never moves the ids back if it is one of `resets`."""
    return RESERVE_STORED_IDS.sql if sql in resets else sql
