"""Store rows in any state, and check which of them a statement changes."""

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from typing import Any

from django.db import connection

from django_mqlite.store.base.rules import LARGE_BYTES, STATES
from tests.support.engines import execute

NOW = 1_767_225_600_000
LARGE = b"x" * (LARGE_BYTES + 1)

KEY_OPTIONS = [
    {"fair": True},
    {"max_in_flight_per_key": 1},
    {"key_rate_count": 1, "key_rate_period_ms": 1_000},
]
LIMITS = [{"max_in_flight": 1}, {"rate_count": 1, "rate_period_ms": 1_000}, *KEY_OPTIONS]

_groups = count()


def insert(table: str, **columns: Any) -> Any:
    """Store a row of the table mqlite_…, and return its first column."""
    values = ", ".join(f"%({name})s" for name in columns)
    sql = f"INSERT INTO mqlite_{table} ({', '.join(columns)}) VALUES ({values}) RETURNING *"
    return execute(connection, sql, columns)[0][0]


def select(table: str, columns: str = "*") -> list[tuple]:
    return sorted(execute(connection, f"SELECT {columns} FROM mqlite_{table}"))


def configure(queue: str = "jobs", **columns: Any) -> None:
    sql = (
        f"UPDATE mqlite_queues SET {', '.join(f'{name} = %s' for name in columns)} WHERE name = %s"
    )
    execute(connection, sql, [*columns.values(), queue])


def message(state: str = "active", *, blocked: bool = False, **columns: Any) -> int:
    """Store a message and return its id. It can be blocked although its group has no head."""
    defaults = {"queue": "jobs", "state": state, "enqueued_at": 0, "body": b""}
    if state == "locked":
        defaults |= {"lock_token": "token", "locked_until": NOW + 1, "delivery_count": 1}
    group = columns.pop("line", f"group {next(_groups)}") if blocked else None
    id = insert("messages", **defaults | columns)
    if blocked:
        sql = "UPDATE mqlite_messages SET blocked = true, line = %s WHERE id = %s"
        execute(connection, sql, [group, id])
    return id


def in_states_except(*states: str, **columns: Any) -> list[int]:
    return [message(state, **columns) for state in STATES if state not in states]


def dedup_row(key: str, **columns: Any) -> None:
    defaults = {"queue": "jobs", "data_sha256": "", "message": 0, "expires_at": NOW + 1}
    insert("dedup", key=key, **defaults | columns)


def values(id: int, columns: str) -> tuple:
    return execute(connection, f"SELECT {columns} FROM mqlite_messages WHERE id = %s", [id])[0]


@contextmanager
def changes_only(*keys: int | str, table: str = "messages") -> Iterator[None]:
    """Assert that the block adds, changes or deletes exactly the rows with these primary keys."""
    before = {row[0]: row for row in select(table)}
    yield
    after = {row[0]: row for row in select(table)}
    changed = {key for key in before | after if before.get(key) != after.get(key)}
    assert changed == set(keys), f"changed {sorted(changed)} instead of {sorted(keys)}"
