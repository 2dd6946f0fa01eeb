"""Rebuild the tables of format 1 (commit 9288367) as 0001_initial creates them.

SQLite can neither change a constraint nor add a stored generated column, so the rows move to new
tables. All of it happens in the migration's transaction.
"""

import json
import re
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any

from django.db.migrations import RunPython

from ..exceptions import MqliteError
from ._0001_sqlite import (
    ACCESS_KEYS,
    ATTEMPTS,
    DEDUP,
    INDEXES,
    MESSAGES,
    META,
    QUEUES,
    RECEIPTS,
    SUBSCRIPTIONS,
    TRIGGERS,
)

TABLES = {
    "mqlite_queues": QUEUES,
    "mqlite_subscriptions": SUBSCRIPTIONS,
    "mqlite_messages": MESSAGES,
    "mqlite_dedup": DEDUP,
    "mqlite_settlement_receipts": RECEIPTS,
    "mqlite_receive_attempts": ATTEMPTS,
    "mqlite_meta": META,
    "mqlite_access_keys": ACCESS_KEYS,
}

CONVERTED = {
    # The hash covers only the body, and cannot be computed again if the message is gone.
    "body_sha256": ("data_sha256", "'body:' || body_sha256"),
    # The tasks framework imports the class of a stored error by its path.
    "errors": (
        "errors",
        """replace(replace(errors, '"django_mqlite.task_backend.errors.UnknownTask"',
                                   '"django_mqlite.task_backend.compat.UnknownTask"'),
                   '"django_mqlite.task_backend.errors.ReturnValueRefused"',
                   '"django_mqlite.task_backend.compat.ReturnValueRefused"')""",
    ),
}
"""The columns whose values change, each with its new name and the expression of its new value."""

CHARSET = re.compile(r"""(;\s*charset\s*=\s*["']?)([^\s"';]+)""", re.IGNORECASE)

LAST_MS = 253_402_300_799_999
"""The end of the year 9999. Format 2 refuses later times, and times before 1970."""

BATCH = 1_000
REPORT_EVERY = 2.0
"""Seconds between two lines of progress."""


def is_format_1(connection: Any) -> bool:
    """Return whether the database has the tables of format 1."""
    if connection.vendor != "sqlite":
        return False
    connection.ensure_connection()
    with connection.wrap_database_errors:  # not Django's cursor: users count their queries
        columns = connection.connection.execute("PRAGMA table_info(mqlite_dedup)").fetchall()
    return any(name == "body_sha256" for _, name, *_ in columns)


class UpgradeFormat1(RunPython):
    """The upgrade. Its reverse changes nothing, because 0001_initial describes format 2."""

    stdout: Any = None
    """The stream for the progress; `migrate` passes its own by the signal pre_migrate."""

    def __init__(self) -> None:
        super().__init__(self._upgrade, RunPython.noop)

    def describe(self) -> str:
        return "Upgrade a SQLite file of format 1"

    def _upgrade(self, apps: Any, schema_editor: Any) -> None:
        connection = schema_editor.connection
        if connection.vendor != "sqlite":
            return
        with connection.cursor() as cursor:
            # A DEFERRED transaction waits for the write lock only if it has not read yet.
            cursor.execute("UPDATE mqlite_meta SET value = value WHERE key IS NULL")
            if is_format_1(connection):
                _rebuild(cursor, self.stdout)
                _correct_charsets(cursor)
                _convert_delivery_counts(cursor)


def _rebuild(cursor: Any, stdout: Any) -> None:
    """Replace the tables, and keep the indexes and triggers that the project has added to them."""
    dropped = _drop_indexes_and_triggers(cursor)
    _rename_tables(cursor)
    for statement in [*TABLES.values(), *INDEXES]:
        cursor.execute(statement)
    cursor.execute(
        "UPDATE sqlite_sequence SET name = 'mqlite_messages' WHERE name = 'old_mqlite_messages'"
    )
    _move_all_rows(cursor, stdout)
    for statement in TRIGGERS:  # only now, or they would choose the heads of lines again
        cursor.execute(statement)
    created = {name for (name,) in cursor.execute("SELECT name FROM sqlite_master").fetchall()}
    for name, statement in dropped.items():
        if name not in created:
            cursor.execute(statement)


def _drop_indexes_and_triggers(cursor: Any) -> dict[str, str]:
    """Drop those of the eight tables; return their definitions by name."""
    objects = cursor.execute(
        "SELECT type, name, sql FROM sqlite_master"
        " WHERE type IN ('index', 'trigger') AND sql IS NOT NULL"
        "   AND lower(tbl_name) IN (SELECT value FROM json_each(%s))",
        [json.dumps(list(TABLES))],
    ).fetchall()
    for kind, name, _ in objects:
        quoted = name.replace('"', '""')
        cursor.execute(f'DROP {kind} "{quoted}"')
    return {name: statement for _, name, statement in objects}


def _rename_tables(cursor: Any) -> None:
    """Prefix the tables with `old_`. The project's foreign keys and views keep the usual names.

    That also requires foreign keys to be off, as they are during every migration.
    """
    cursor.execute("PRAGMA legacy_alter_table = ON")
    try:
        for table in TABLES:
            cursor.execute(f"ALTER TABLE {table} RENAME TO old_{table}")
    finally:
        cursor.execute("PRAGMA legacy_alter_table = OFF")


def _move_all_rows(cursor: Any, stdout: Any) -> None:
    total = sum(
        cursor.execute(f"SELECT count(*) FROM old_{table}").fetchall()[0][0] for table in TABLES
    )
    moved, reported_at = 0, time.monotonic()
    has_reported = False
    for table in TABLES:
        for count in _move_rows(cursor, table):
            moved += count
            is_due = time.monotonic() - reported_at >= REPORT_EVERY
            if stdout is not None and (is_due or (has_reported and moved == total)):
                # `migrate` has left its line open, and ends the last one with "OK".
                stdout.write(f"\n    {moved:,} of {total:,} rows ({moved / total:.0%})", ending="")
                stdout.flush()
                reported_at, has_reported = time.monotonic(), True
        cursor.execute(f"DROP TABLE old_{table}")


def _move_rows(cursor: Any, table: str) -> Iterator[int]:
    """Move the rows in batches, and yield the size of each.

    Each batch reuses the pages of the one before, so the file does not double in size.
    """
    old = _columns(cursor, f"old_{table}")
    values = dict(map(_conversion, old))
    if unknown := values.keys() - _columns(cursor, table).keys():
        raise MqliteError(
            f"Table {table} has columns that django-mqlite did not create: "
            f"{', '.join(sorted(unknown))}. The upgrade would lose them, so nothing was changed. "
            "Move their data to a table of your own, drop them, and run `manage.py migrate` again."
        )
    key = ", ".join(sorted(filter(old.get, old), key=old.__getitem__))
    batch = f"FROM old_{table} ORDER BY {key} LIMIT {BATCH}"
    copy = f"INSERT INTO {table} ({', '.join(values)}) SELECT {', '.join(values.values())} {batch}"
    while count := cursor.execute(copy).rowcount:
        cursor.execute(f"DELETE FROM old_{table} WHERE ({key}) IN (SELECT {key} {batch})")
        yield count


def _columns(cursor: Any, table: str) -> Mapping[str, int]:
    """Return the columns, each with its position in the primary key or 0."""
    return dict(cursor.execute("SELECT name, pk FROM pragma_table_xinfo(%s)", [table]).fetchall())


def _conversion(column: str) -> tuple[str, str]:
    """Return the new name of a column, and the expression of its new value."""
    if column.endswith(("_at", "_until")):
        return column, f"max(0, min({column}, {LAST_MS}))"
    return CONVERTED.get(column, (column, column))


def _correct_charsets(cursor: Any) -> None:
    """Declare texts as UTF-8: format 1 wrote and read them so, whatever charset the sender named.

    A body that is not UTF-8 was passed as bytes, so its declared charset is kept.
    """
    candidates = cursor.execute(
        "SELECT id, content_type FROM mqlite_messages"
        " WHERE ltrim(content_type) LIKE 'text/%charset%'"
        "   AND content_type NOT LIKE '%charset=utf-8'"
    ).fetchall()
    for id, content_type in candidates:
        ((body,),) = cursor.execute("SELECT body FROM mqlite_messages WHERE id = %s", [id])
        charset = CHARSET.search(content_type)
        if charset and _text(body, "utf-8") not in (None, _text(body, charset[2])):
            cursor.execute(
                "UPDATE mqlite_messages SET content_type = %s WHERE id = %s",
                [CHARSET.sub(r"\1utf-8", content_type), id],
            )


def _text(body: bytes, charset: str) -> str | None:
    try:
        return body.decode(charset)
    except LookupError, ValueError:
        return None


def _convert_delivery_counts(cursor: Any) -> None:
    """Convert the counts by minute behind the admin's charts, also those of killed workers."""
    documents = cursor.execute(
        "SELECT iif(key = 'settled', value, json_extract(value, '$.settled')), updated_at"
        "  FROM mqlite_meta"
        " WHERE (key = 'settled' OR key GLOB 'worker:*') AND json_valid(value)"
    ).fetchall()
    counts: Counter[tuple[str, int, int]] = Counter()
    for document, _ in documents:
        for queue, minutes in json.loads(document or "{}").items():
            for minute, completed, failed in minutes:
                counts.update({(queue, minute, 0): completed, (queue, minute, 1): failed})
    series: dict[str, list[tuple[int, int, int]]] = {}
    for (queue, minute, label), count in sorted(counts.items()):
        series.setdefault(queue, []).append((minute, label, count))
    if series:
        cursor.execute(
            "REPLACE INTO mqlite_meta (key, value, updated_at) VALUES ('settled', %s, %s)",
            [json.dumps({"minutes": series}), max(at for _, at in documents)],
        )
