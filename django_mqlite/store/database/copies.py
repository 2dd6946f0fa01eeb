"""The stored database fingerprint, and the statements that examine and clear a copy.

This module belongs to both stores, and clears the tables of the optional apps if they exist.
"""

from collections.abc import Collection

from ..base.meta import MetaRows
from ..base.rules import RUNTIME_PREFIX
from ..base.statement import Connection, Statement

KEY = "home"

# Some providers revoke this function, and a statement that merely names it would then fail.
MAY_IDENTIFY_SERVER = Statement("SELECT has_function_privilege('pg_control_system()', 'EXECUTE')")
SERVER_ID = Statement("SELECT system_identifier::text FROM pg_control_system()")

DATABASE_AND_SCHEMA = Statement("""
    SELECT current_database(), relnamespace::regnamespace::text FROM pg_class
     WHERE oid = 'mqlite_meta'::regclass
""")

# Each state has its own partial index.
HAS_WORK = Statement("""
    SELECT EXISTS (SELECT 1 FROM mqlite_messages WHERE state = 'active')
        OR EXISTS (SELECT 1 FROM mqlite_messages WHERE state = 'locked')
        OR EXISTS (SELECT 1 FROM mqlite_messages WHERE state = 'scheduled')
        OR EXISTS (SELECT 1 FROM mqlite_messages WHERE state = 'deferred')
        OR EXISTS (SELECT 1 FROM mqlite_meta WHERE substr(key, 1, %(length)s) = %(prefix)s)
""")

# The messages go first, because their triggers write to the other tables.
CLEAR = {
    "mqlite_messages": Statement("DELETE FROM mqlite_messages"),
    "mqlite_steps": Statement("DELETE FROM mqlite_steps"),
    "mqlite_celery": Statement("DELETE FROM mqlite_celery WHERE kind <> 'queue'"),
    "mqlite_dedup": Statement("DELETE FROM mqlite_dedup"),
    "mqlite_receive_attempts": Statement("DELETE FROM mqlite_receive_attempts"),
    "mqlite_settlement_receipts": Statement("DELETE FROM mqlite_settlement_receipts"),
    "mqlite_access_keys": Statement("DELETE FROM mqlite_access_keys"),
    "mqlite_meta": Statement("DELETE FROM mqlite_meta WHERE key <> 'schema'"),
}


def read_fingerprint(connection: Connection) -> str | None:
    """Return the stored record, or None if there is none."""
    return MetaRows.READ.text(connection, key=KEY)


def write_fingerprint(connection: Connection, value: str, *, now: int) -> None:
    """Store the record."""
    MetaRows.WRITE.run(connection, key=KEY, value=value, now=now)


def server_id(connection: Connection) -> str:
    """Return the number that `initdb` gave the PostgreSQL server, or "" if it may not be read."""
    return str(SERVER_ID.text(connection)) if MAY_IDENTIFY_SERVER.value(connection) else ""


def database_name(connection: Connection) -> str:
    """Return the name of the PostgreSQL database, with the queue's schema unless that is public."""
    ((database, schema),) = DATABASE_AND_SCHEMA.all(connection)
    return str(database) if schema == "public" else f"{database}.{schema}"


def has_work(connection: Connection) -> bool:
    """Return whether there is an unfinished message or a schedule created at run time."""
    return bool(HAS_WORK.value(connection, prefix=RUNTIME_PREFIX, length=len(RUNTIME_PREFIX)))


def clear(connection: Connection, tables: Collection[str]) -> int:
    """Delete all but the configuration from these tables; return the number of messages."""
    counts = {table: delete.run(connection) for table, delete in CLEAR.items() if table in tables}
    return counts["mqlite_messages"]
