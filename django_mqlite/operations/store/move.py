"""Read the rows of a table from SQLite, and write and read them on PostgreSQL.

This module belongs to both stores. Its statements name the columns that the target's catalog lists,
so that a column of a later migration is moved too.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import Any

from ...store.base.statement import Connection, Statement

type Row = tuple[Any, ...]

KEYS = {
    "mqlite_queues": ("name",),
    "mqlite_subscriptions": ("subscription",),
    "mqlite_messages": ("id",),
    "mqlite_dedup": ("queue", "key"),
    "mqlite_settlement_receipts": ("message", "lock_token"),
    "mqlite_receive_attempts": ("queue", "attempt_id"),
    "mqlite_access_keys": ("name",),
    "mqlite_meta": ("key",),
}
"""The primary key of each table. A table comes after those that it refers to."""

BATCH_ROWS = 1_000
BATCH_BYTES = 16 * 1024 * 1024

# The target has this row while a move is unfinished. Its value is the newest id of the source.
UNFINISHED_MOVE = Statement("SELECT value::bigint FROM mqlite_meta WHERE key = 'move'")
BEGIN_MOVE = Statement("""
    INSERT INTO mqlite_meta (key, value, updated_at) VALUES ('move', %(newest)s, mqlite_now())
    ON CONFLICT (key) DO UPDATE SET value = excluded.value
""")
END_MOVE = Statement("DELETE FROM mqlite_meta WHERE key = 'move'")

# Keeps other transactions from writing messages until this one ends.
LOCK_MESSAGES = Statement("LOCK TABLE mqlite_messages IN EXCLUSIVE MODE")

CONTINUE_IDS = Statement(
    "SELECT setval('mqlite_messages_id_seq', greatest(%(newest)s, 1), %(newest)s > 0)",
)

REPLICA_TRIGGERS = Statement("""
    SELECT tgname FROM pg_trigger WHERE tgrelid = to_regclass(%(table)s) AND tgenabled = 'R'
""")

COLUMNS = Statement("""
    SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute
     WHERE attrelid = to_regclass(%(table)s) AND attnum > 0 AND NOT attisdropped
       AND attgenerated = ''
     ORDER BY attnum
""")


def begin_move(target: Connection, *, newest: int) -> None:
    """Mark the target as unfinished, and let its ids continue after those of the source."""
    BEGIN_MOVE.run(target, newest=newest)  # first, because a sequence is not rolled back
    CONTINUE_IDS.run(target, newest=newest)


@dataclass(frozen=True, slots=True, kw_only=True)
class Table:
    """A table in both databases. Its rows begin with their key, and are read in its order."""

    name: str
    key: tuple[str, ...]
    types: dict[str, str]
    """The type of each column on PostgreSQL."""

    def key_of(self, row: Row) -> Row:
        return row[: len(self.key)]

    def count(self, connection: Connection) -> int:
        """Return the number of rows in either database."""
        with connection.cursor() as cursor:
            cursor.execute(f"SELECT count(*) {self._rows_after(())}")
            return int(cursor.fetchall()[0][0])

    def keys(self, connection: Connection) -> set[Row]:
        """Return the keys of all rows in either database."""
        with connection.cursor() as cursor:
            cursor.execute(f"SELECT {', '.join(self.key)} {self._rows_after(())}")
            return set(cursor.fetchall())

    def batches(self, source: Connection) -> Iterator[list[Row]]:
        """Yield all rows of the source, in batches of a limited size."""
        after: Row = ()
        while batch := self._next_batch(source, after):
            yield batch
            after = self.key_of(batch[-1])

    def _next_batch(self, source: Connection, after: Row) -> list[Row]:
        batch: list[Row] = []
        size = 0
        with source.cursor() as cursor:
            cursor.execute(self._select(after), [*after, BATCH_ROWS])
            while size < BATCH_BYTES and (row := cursor.fetchone()):
                batch.append(row)
                size += sum(len(value) for value in row if isinstance(value, str | bytes))
        return batch

    def is_copied(self, target: Connection, after: Row, batch: Sequence[Row]) -> bool:
        """Return whether the target's next rows after this key have the same hash as the batch."""
        with target.cursor() as cursor:
            cursor.execute(self._select(after), [*after, len(batch)])
            return self._digest(cursor.fetchall()) == self._digest(batch)

    def replace_after(self, target: Any, after: Row, batch: Sequence[Row]) -> None:
        """Replace all rows of the target after this key with the batch. Requires a transaction.

        The triggers are off meanwhile: they would choose a head for a group that is half copied.
        """
        replica_triggers = REPLICA_TRIGGERS.all(target, table=self.name)
        with target.cursor() as cursor, target.wrap_database_errors:
            cursor.execute(f"ALTER TABLE {self.name} DISABLE TRIGGER USER")
            cursor.execute(f"DELETE {self._rows_after(after)}", after)
            with cursor.copy(f"COPY {self.name} ({', '.join(self.types)}) FROM STDIN") as copy:
                for row in batch:
                    copy.write_row(row)
            cursor.execute("SET CONSTRAINTS ALL IMMEDIATE")  # pending checks would fail ALTER TABLE
            cursor.execute(f"ALTER TABLE {self.name} ENABLE TRIGGER USER")
            for (trigger,) in replica_triggers:  # that has made them ordinary triggers
                name = target.ops.quote_name(trigger)
                cursor.execute(f"ALTER TABLE {self.name} ENABLE REPLICA TRIGGER {name}")

    def analyze(self, target: Connection) -> None:
        """Update the planner's statistics."""
        with target.cursor() as cursor:
            cursor.execute(f"ANALYZE {self.name}")

    def _select(self, after: Row) -> str:
        casts = {"boolean": "integer", "json": "text", "jsonb": "text"}
        columns = ", ".join(
            f"CAST({name} AS {casts[kind]})" if kind in casts else name
            for name, kind in self.types.items()
        )
        return f"SELECT {columns} {self._rows_after(after)} ORDER BY {', '.join(self.key)} LIMIT %s"

    def _rows_after(self, after: Row) -> str:
        condition = "key <> 'move'" if self.name == "mqlite_meta" else "true"
        if after:
            condition += f" AND ({', '.join(self.key)}) > ({', '.join(['%s'] * len(after))})"
        return f"FROM {self.name} WHERE {condition}"

    def _digest(self, rows: Sequence[Row]) -> bytes:
        """Return the hash of the rows. JSONB keeps neither spaces nor the order of keys."""
        digest = sha256()
        for row in rows:
            values = [
                json.dumps(json.loads(value), sort_keys=True)
                if value and kind == "jsonb"
                else value
                for value, kind in zip(row, self.types.values(), strict=True)
            ]
            digest.update(repr(values).encode())
        return digest.digest()


def tables(target: Connection, keys: Mapping[str, tuple[str, ...]]) -> list[Table]:
    """Return the queue's tables and those in `keys`, in the order in which they can be copied."""
    return [
        Table(
            name=name, key=key, types=dict.fromkeys(key, "") | dict(COLUMNS.all(target, table=name))
        )
        for name, key in {**KEYS, **keys}.items()
    ]
