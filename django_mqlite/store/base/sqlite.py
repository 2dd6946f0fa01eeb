"""The base of the subjects on SQLite, which has one writer at a time.

No statement may scan mqlite_messages; tests/plans checks each plan under misleading statistics.
Statements that find rows by id use CROSS JOIN and NOT INDEXED: with outdated statistics, the
planner would otherwise walk a partial index for each id.
"""

import json
from collections.abc import Iterable, Mapping
from typing import ClassVar

from ...types import Lease
from ...utils.blame import REQUESTED
from .rows import MessageRow
from .subject import Dialect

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


class SQLite(Dialect):
    """The hooks on SQLite, whose statements read arrays with json_each()."""

    WORDS: ClassVar[Mapping[str, str]] = {
        "message_columns": MESSAGE_COLUMNS,
        "errors": ERRORS,
        "requested_errors": f"json_set({ERRORS}, '$[#-1].{REQUESTED}', json('true'))",
        "as_json": "",
        "in_ids": "IN (SELECT value FROM json_each(%(ids)s))",
        "least": "min",
        "greatest": "max",
        "json_agg": "json_group_array",
        "json_array": "json_array",
        "is_distinct_from": "IS NOT",
        "first_admitted_cost": """(
            SELECT iif(EXISTS (SELECT 1 FROM mqlite_dedup AS pause
                                WHERE pause.queue = name
                                  AND pause.key = 'pause:group:' || m.group_id), 0, m.cost)
              FROM mqlite_messages AS m INDEXED BY mqlite_messages_admitted
             WHERE m.queue = name AND m.turn <> 0 AND m.state || '' = 'active' AND NOT m.blocked
               AND (m.expires_at = 0 OR m.expires_at > %(now)s)
             ORDER BY m.priority DESC, m.turn, m.id LIMIT 1)""",
        # As in the conditions of the partial indexes.
        "blocked": "blocked = 1",
        "unblocked": "blocked = 0",
    }

    def array(self, values: Iterable[int | str]) -> str:
        return json.dumps(list(values))

    def lease_values(self, leases: Iterable[Lease]) -> dict[str, object]:
        """Return the parameter `leases`, a JSON array of [id, token, queue]."""
        triples = [(lease.id, lease.lock_token, lease.queue) for lease in leases]
        return {"leases": json.dumps(triples)}

    def lock_messages(self, ids: Iterable[int], *, now: int = 0, to_delete: bool = False) -> int:
        """Return `now`: the write lock covers all messages."""
        return now
