"""The base of the subjects on PostgreSQL, where many transactions write at the same time.

They run at READ COMMITTED. Each statement therefore guards the rows that it writes, and takes the
locks of postgresql_locks.py where a rule concerns rows that another transaction may be about to
store. Many poolers reject prepared statements, so the most frequent operations call the functions
in schema/postgresql/core.sql, whose plans the server keeps.

Statements that find rows by id write their guard as `state || '' = …`. The statistics of a queue
are often out of date, and the planner would walk a partial index that it believes to be empty.

After an ANALYZE that finds few live rows, for example beside an old transaction, the planner rates
a full index scan as cheap as one lookup. The statements therefore rule out such scans:
they do not join a large table, but read it with `= ANY (array)` or in a sub-select for each row.
`OFFSET 0` and `IS TRUE` keep a sub-select from becoming a join, `state || ''` and
`expires_at + 0` hide the other indexes, and the ORDER BY of a sweep selects its index.
"""

import json
from collections.abc import Iterable, Mapping
from typing import ClassVar

from ...types import Lease
from ...utils.blame import REQUESTED
from . import postgresql_locks
from .rows import MessageRow
from .subject import Dialect

DOCUMENTS = ("properties", "errors", "result")


def _columns(prefix: str) -> str:
    """Return the columns of MessageRow; documents as text, because psycopg would parse them."""
    return ", ".join(
        f"{prefix}{name}::text" if name in DOCUMENTS else f"{prefix}{name}"
        for name in MessageRow._fields
    )


MESSAGE_COLUMNS = _columns("")
"""The columns of a statement that returns messages."""

M_COLUMNS = _columns("m.")
"""The same columns for a statement that calls the table `m`."""

# Another program may have stored a value that is not an array. It becomes the first element of one,
# because statements that append to it would otherwise fail.
ERRORS = """CASE WHEN errors IS NULL THEN '[]'::jsonb
                WHEN jsonb_typeof(errors) <> 'array' THEN jsonb_build_array(errors)
                ELSE errors END"""
"""The column `errors` as an array."""

IN_ANY_QUEUE = "queue = ANY (ARRAY(SELECT name FROM mqlite_queues))"
"""An always-true condition that enables indexes that begin with `queue`: one lookup per queue."""


class PostgreSQL(Dialect):
    """The hooks on PostgreSQL, whose statements read arrays with ANY() and unnest()."""

    WORDS: ClassVar[Mapping[str, str]] = {
        "message_columns": MESSAGE_COLUMNS,
        "errors": ERRORS,
        "requested_errors": f"""CASE jsonb_typeof({ERRORS} -> -1)
            WHEN 'object' THEN jsonb_set({ERRORS}, '{{-1,{REQUESTED}}}', 'true')
            ELSE {ERRORS} END""",
        "as_json": "::json",
        "in_ids": "= ANY(%(ids)s::bigint[])",
        "least": "least",
        "greatest": "greatest",
        "json_agg": "json_agg",
        "json_array": "json_build_array",
        "is_distinct_from": "IS DISTINCT FROM",
        "first_admitted_cost": "mqlite_next_cost(name, %(now)s)",
        # As in the conditions of the partial indexes.
        "blocked": "blocked",
        "unblocked": "NOT blocked",
    }

    def array(self, values: Iterable[int | str]) -> list[int | str]:
        return list(values)

    def lease_values(self, leases: Iterable[Lease]) -> dict[str, object]:
        """Return the parameters `ids`, `tokens`, `queues` and `places`."""
        leases = list(leases)
        indexes = {
            f"{lease.id} {lease.queue} {lease.lock_token}": index
            for index, lease in enumerate(leases, start=1)
        }
        return {
            "ids": [lease.id for lease in leases],
            "tokens": [lease.lock_token for lease in leases],
            "queues": [lease.queue for lease in leases],
            "places": json.dumps(indexes, ensure_ascii=False),
        }

    def lock_messages(self, ids: Iterable[int], *, now: int = 0, to_delete: bool = False) -> int:
        return postgresql_locks.lock_messages(self.connection, ids, now=now, to_delete=to_delete)
