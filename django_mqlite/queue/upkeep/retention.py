"""Delete old results, dead letters and records whose retention period has ended."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from django.db import connections

from ... import timing
from ...store import for_connection
from ...store.stores import Store
from ...transactions import write_transaction
from ...utils.foreign_code import get_logger
from ..support.references import format_ids, referenced
from .dead_letter_limits import Retention

logger = get_logger("django_mqlite")

type Change = Callable[[Sequence[int]], Any]


def prune_completed(using: str, *, limit: int) -> int:
    """Delete at most `limit` completed messages whose retention period has ended."""
    store = for_connection(connections[using])
    ids = store.retention.completed_to_prune(now=timing.now_ms(), limit=limit)
    prune = store.retention.prune_completed
    return delete_skipping_referenced(using, ids, prune, partial(_restart_retention, store))


def prune_dead_letters(using: str, *, limit: int, retention: Retention) -> int:
    """Delete at most `limit` dead letters beyond their queue's maximum age, count or bytes.

    Call it again while `retention.is_unfinished`.
    """
    store = for_connection(connections[using])
    purge, restart = store.retention.purge, partial(_restart_retention, store)
    return retention.step(
        connections[using],
        lambda ids: delete_skipping_referenced(using, ids, purge, restart),
        limit=limit,
    )


def _restart_retention(store: Store, ids: Sequence[int]) -> int:
    store.retention.keep_longer(ids, now=timing.now_ms())
    return 0


def delete_skipping_referenced(
    using: str, ids: Sequence[int], delete: Change, change_referenced: Change
) -> int:
    """Delete the messages, except those that a foreign key refers to; return their number.

    `change_referenced` is called with the ids of the others, so that the next sweep skips them.
    """
    if not ids:
        return 0
    with write_transaction(using) as (connection, _):
        kept = sorted(referenced(connection, ids))
        if kept:
            logger.warning(
                "messages not deleted because a foreign key refers to them: %s", format_ids(kept)
            )
            change_referenced(kept)
        return int(delete([id for id in ids if id not in kept]))


def prune_records(using: str, *, limit: int) -> int:
    """Delete at most `limit` each of expired receipts, attempts and deduplication keys."""
    store = for_connection(connections[using])
    if not store.retention.has_records_to_prune(now=timing.now_ms()):
        return 0
    with write_transaction(using) as (_, now):
        return store.retention.prune_records(now=now, limit=limit)
