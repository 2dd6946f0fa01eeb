"""Statements and their cursors, message rows, the write lock, and the schema number."""

import json
from collections.abc import Iterable
from typing import Any

from ...exceptions import MoveUnfinished
from ...types import Lease
from ..rows import MessageRow
from ..rules import SCHEMA
from ..statement import Connection, Statement

MESSAGE_COLUMNS = ", ".join(MessageRow._fields)
"""The columns of a statement that returns messages."""

M_COLUMNS = ", ".join(f"m.{column}" for column in MessageRow._fields)
"""The same columns for a statement that calls the table `m`."""


# Another program may have stored a value that is not an array. It becomes the first element of one,
# because statements that append to it would otherwise fail or append nothing.
ERRORS = """CASE WHEN errors IS NULL THEN '[]'
                WHEN NOT json_valid(errors) THEN json_array(errors)
                WHEN json_type(errors) <> 'array' THEN json_array(json(errors))
                ELSE errors END"""
"""The column `errors` as an array."""


BEGIN = Statement("BEGIN IMMEDIATE")

# Changes nothing, but waits for the write lock in a transaction that may have started as DEFERRED.
# It fails immediately if that transaction has read and another writer has committed since: only the
# owner of the transaction can retry it.
ACQUIRE_WRITE_LOCK = Statement("UPDATE mqlite_meta SET value = value WHERE key IS NULL")


def data_version(driver: Any) -> int:
    """Return a number that changes when another connection commits to the file.

    This uses the driver's connection instead of Django's cursor: an idle worker runs it four times
    a second, and the wrappers would double its cost and fill the query log.
    """
    ((version,),) = driver.execute("PRAGMA data_version").fetchall()
    return int(version)


def encode_leases(leases: Iterable[Lease]) -> str:
    """Return the JSON array of [id, token, queue] that statements read with json_each."""
    return json.dumps([(lease.id, lease.lock_token, lease.queue) for lease in leases])


SCHEMA_TOKEN = Statement("SELECT key, value FROM mqlite_meta WHERE key IN ('schema', 'move')")


def schema_token(connection: Connection) -> str | None:
    """Return the stored schema number, or None if there is none. Raises MoveUnfinished."""
    values: dict[str, str] = dict(SCHEMA_TOKEN.all(connection))
    if "move" in values:
        raise MoveUnfinished
    return values.get("schema")


WRITE_SCHEMA_TOKEN = Statement(
    """
    INSERT INTO mqlite_meta (key, value, updated_at) VALUES ('schema', %(schema)s, %(now)s)
    ON CONFLICT (key) DO NOTHING
    """,
)


def write_schema_token(connection: Connection, *, now: int) -> None:
    """Store the schema number in the database, unless it has one."""
    WRITE_SCHEMA_TOKEN.run(connection, schema=SCHEMA, now=now)
