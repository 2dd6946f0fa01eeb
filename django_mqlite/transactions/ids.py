"""Keep the sequence of messages ahead of the ids that are in use.

A tool that copies only rows leaves it behind. New messages would then overtake older ones in their
group, fail on a duplicate id, or inherit the steps and Celery end records of a deleted message.
"""

from typing import NamedTuple

from django.db import InternalError, ProgrammingError, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from ..store import for_connection
from ..store.database import ids
from ..utils.foreign_code import get_logger

ADVICE = "Run `manage.py migrate` as the owner of the tables, which advances the sequence."


class Lag(NamedTuple):
    """The last id that the sequence has assigned, and a higher one that is in use."""

    assigned: int
    used: int

    def __str__(self) -> str:
        return f"the sequence of messages is at {self.assigned}, but the id {self.used} is in use"


def find_lag(connection: BaseDatabaseWrapper, *, thorough: bool = True) -> Lag | None:
    """Return the lag of the sequence; None if it has none, or the role may not read it.

    Other tables may still refer to the ids of deleted messages. Without `thorough`, they are read
    only if the table of messages already shows a lag.
    """
    tables = ids.readable_tables(connection)
    if ids.SEQUENCE not in tables:
        return None
    if not (thorough or _lag_in(connection, tables & {ids.MESSAGES})):
        return None
    return _lag_in(connection, tables)


def _lag_in(connection: BaseDatabaseWrapper, tables: set[str]) -> Lag | None:
    newest_id = for_connection(connection).lookup.newest_id
    assigned = newest_id()
    used = ids.highest_id(connection, tables, above=assigned)
    if used > assigned:
        assigned = newest_id()  # the row may belong to an enqueue since the first read
    return Lag(assigned, used) if used > assigned else None


def advance_ids(connection: BaseDatabaseWrapper, *, thorough: bool = True) -> None:
    """Advance the sequence if it is behind. If the database refuses that, log an error."""
    if (lag := find_lag(connection, thorough=thorough)) is None:
        return
    # Settings may import this module, and LOGGING disables the loggers that exist by then.
    logger = get_logger("django_mqlite.worker")
    try:
        with transaction.atomic(connection.alias):
            ids.reserve_ids(connection, lag.used)
    except (InternalError, ProgrammingError) as error:  # read-only, or without the privilege
        text = "in database %r, %s, so groups can lose their order: %s. %s"
        logger.error(text, connection.alias, str(lag), error, ADVICE)
    else:
        logger.warning("in database %r, %s; advanced the sequence", connection.alias, str(lag))


def check_sequence(connection: BaseDatabaseWrapper) -> None:
    """Advance PostgreSQL's sequence if it is behind, before a process first writes.

    SQLite never assigns an id below that of an existing message.
    """
    if connection.vendor != "postgresql":
        return
    # Under SERIALIZABLE, reading the highest id would conflict with every concurrent enqueue.
    if connection.get_autocommit() or not ids.is_serializable(connection):
        advance_ids(connection, thorough=False)
