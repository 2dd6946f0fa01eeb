"""Keep Django's `loaddata` from moving the ids of messages back on PostgreSQL.

It sets the sequence to the highest stored id, so the ids of deleted messages would be used again.
Other connections see a sequence change at once, so a repair after the commit would be too late.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from django.core.management.color import no_style
from django.db import connections


def keep_ids(sender: Any, *, raw: bool, using: str, **_: Any) -> None:
    """Replace the reset of the sequence that follows a raw save. A receiver of pre_save."""
    connection = connections[using]
    if raw and connection.vendor == "postgresql" and not hasattr(connection, "mqlite_keeps_ids"):
        vars(connection)["mqlite_keeps_ids"] = True
        resets = connection.ops.sequence_reset_sql(no_style(), [sender])
        # It goes first, because execute_wrapper() removes the last one when its block ends.
        connection.execute_wrappers.insert(0, partial(_replace_reset, resets))


def _replace_reset(resets: list[str], execute: Callable[..., Any], sql: Any, *rest: Any) -> Any:
    from ..store.move import without_sequence_reset  # noqa: PLC0415

    return execute(without_sequence_reset(sql, resets), *rest)
