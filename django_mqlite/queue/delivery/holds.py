"""Keep other messages behind a discarded call until its code has stopped.

store/holds.py has the design. The limits count holds as they count leases.
"""

import json
from collections.abc import Collection, Sequence

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ...store import for_connection
from ...store.base.rows import Hold, MessageRow
from ...transactions import write_transaction
from ...transactions.notifier import notify_after_commit
from ...utils.error_text import stored_failures

DISCARDED = "django_mqlite.exceptions.Discarded"

RECHECK_MS = 100
"""The delay of a follower that its hold cannot recall, because another transaction uses it."""

MIN_WAIT_MS = 1_000
"""The least delay of other followers. A hold that is past its deadline may still be renewed."""


def without_followers(connection: BaseDatabaseWrapper, rows: list[MessageRow]) -> list[MessageRow]:
    """Return the claimed messages that may start, and undo the claim of the others.

    A message without a line, a unique key or an earlier failure costs no statement.
    """
    if all(
        row.line is None and row.unique_key is None and row.errors in (None, "[]") for row in rows
    ):
        return rows
    holds, startable = for_connection(connection).holds.stored(), []
    for row in rows:
        if hold := next((hold for hold in holds if _follows(row, hold)), None):
            _wait_for(connection.alias, row, hold)
        else:
            startable.append(row)
    return startable


def _follows(row: MessageRow, hold: Hold) -> bool:
    if row.id == hold.id or _is_copy(row, hold):
        return True
    return row.queue == hold.queue and (
        (hold.line is not None and row.line == hold.line)
        or (hold.unique_key is not None and row.unique_key == hold.unique_key)
    )


def _is_copy(row: MessageRow, hold: Hold) -> bool:
    """Return whether the dead letter was redriven under a new id, which keeps its errors."""
    if row.errors is None or row.enqueued_at < hold.discarded_at:
        return False
    try:
        failures = stored_failures(json.loads(row.errors))
    except (ValueError, RecursionError):  # the claim dead-letters it as unreadable
        return False
    discard = {"class": DISCARDED, "worker": hold.worker, "failed_at": hold.discarded_at}
    return any(discard.items() <= failure.items() for failure in failures)


def _wait_for(using: str, row: MessageRow, hold: Hold) -> None:
    """Schedule the follower for the hold's deadline, and let an earlier end recall it."""
    with write_transaction(using) as (connection, now):
        holds, until = for_connection(connection).holds, now + RECHECK_MS
        for locked in holds.lock([hold]):
            holds.write(locked._replace(followers=sorted({*locked.followers, row.id})))
            until = max(locked.until, now + MIN_WAIT_MS)
        holds.undo_claim(row, until=until)
        notify_after_commit(connection)  # its slot is free again, and a reaper has to activate it


def renew_holds(using: str, tokens: Collection[str]) -> dict[str, int]:
    """Renew the holds that have replaced these leases; return their deadlines by token.

    The result is 0 for a hold that another transaction uses, so that it is due again at once.
    """
    if not (own := _holds_of(using, tokens)):
        return {}
    with write_transaction(using) as (connection, now):
        holds = for_connection(connection).holds
        renewed = [
            hold._replace(until=max(hold.until, now + hold.lock_duration_ms))
            for hold in holds.lock(own)
        ]
        for hold in renewed:
            holds.write(hold)
    return dict.fromkeys(_tokens(own), 0) | {hold.lock_token: hold.until for hold in renewed}


def end_holds(using: str, tokens: Collection[str]) -> set[str]:
    """End the holds that have replaced these leases; return the tokens of those in use."""
    if not (own := _holds_of(using, tokens)):
        return set()
    with write_transaction(using) as (connection, now):
        return _tokens(own) - _tokens(end_free_holds(connection, own, now=now))


def end_free_holds(
    connection: BaseDatabaseWrapper, holds: Sequence[Hold], *, now: int
) -> list[Hold]:
    """End and return the holds that are unchanged and not in use. Requires a write transaction."""
    if not holds:
        return []
    store, deadlines = for_connection(connection), {hold.lease: hold.until for hold in holds}
    ended = [hold for hold in store.holds.lock(holds) if hold.until == deadlines[hold.lease]]
    for hold in ended:
        store.holds.end(hold, now=now)
        notify_after_commit(connection)
    return ended


def _holds_of(using: str, tokens: Collection[str]) -> list[Hold]:
    holds = for_connection(connections[using]).holds.stored()
    return [hold for hold in holds if hold.lock_token in tokens]


def _tokens(holds: Sequence[Hold]) -> set[str]:
    return {hold.lock_token for hold in holds}
