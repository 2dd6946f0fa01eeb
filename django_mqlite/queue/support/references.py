"""Messages that a foreign key of another table refers to, which therefore cannot be deleted."""

from collections.abc import Collection, Sequence

from django.db.backends.base.base import BaseDatabaseWrapper

from ...exceptions import MessageReferenced
from ...store import for_connection


def referenced(connection: BaseDatabaseWrapper, ids: Collection[int]) -> set[int]:
    """Return the ids of the messages that a row of another table refers to.

    Check this before deleting. Django's foreign keys are deferred, so the database would only
    reject the commit, which may be the caller's, without naming the message.
    """
    store = for_connection(connection)
    referenced_ids: set[int] = set()
    for table, column in store.references.referring_columns():
        referenced_ids |= store.references.referenced_by(table, column, ids)
    return referenced_ids


def require_unreferenced(connection: BaseDatabaseWrapper, id: int, operation: str) -> None:
    """Raise MessageReferenced if a row of another table refers to the message."""
    if referenced(connection, [id]):
        raise MessageReferenced(operation, referring_tables(connection))


def referring_tables(connection: BaseDatabaseWrapper) -> list[str]:
    """Return the tables that have a foreign key to the messages."""
    columns = for_connection(connection).references.referring_columns()
    return sorted({table for table, _ in columns})


SHOWN_IDS = 20


def format_ids(ids: Sequence[int]) -> str:
    """Return the first 20 ids as readable text, and the number of remaining ids."""
    text = ", ".join(f"#{id}" for id in ids[:SHOWN_IDS])
    return text if len(ids) <= SHOWN_IDS else f"{text} (+{len(ids) - SHOWN_IDS})"
