"""The base of the subjects on PostgreSQL, and the columns of a message."""

from collections.abc import Iterable

from ...types import Lease
from ..common import Store
from ..common.subject import Subject
from ..rows import MessageRow
from . import locks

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


class PostgreSQL(Subject):
    """The hooks on PostgreSQL, whose statements read arrays with ANY() and unnest()."""

    def __init__(self, store: Store) -> None:
        self.store, self.connection = store, store.connection

    def array(self, values: Iterable[int | str]) -> list[int | str]:
        return list(values)

    def lease_values(self, leases: Iterable[Lease]) -> dict[str, object]:
        """Return the parameters `ids`, `tokens` and `queues`."""
        leases = list(leases)
        return {
            "ids": [lease.id for lease in leases],
            "tokens": [lease.lock_token for lease in leases],
            "queues": [lease.queue for lease in leases],
        }

    def lock_messages(self, ids: Iterable[int], *, now: int = 0, to_delete: bool = False) -> int:
        return locks.lock_messages(self.connection, ids, now=now, to_delete=to_delete)
