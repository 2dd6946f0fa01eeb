"""Messages that a foreign key of another table refers to, which therefore cannot be deleted."""

from collections.abc import Callable, Collection, Sequence
from functools import wraps
from typing import Any, Concatenate, ParamSpec, TypeVar

from django.db import IntegrityError

from ...exceptions import MessageReferenced
from ...store import for_connection

P = ParamSpec("P")
S = TypeVar("S")
R = TypeVar("R")


def referenced(connection: Any, ids: Collection[int]) -> set[int]:
    """Return the ids of the messages that a row of another table refers to.

    Check this before deleting. Django's foreign keys are deferred, so the database would only
    reject the commit, which may be the caller's, without naming the message.
    """
    store = for_connection(connection)
    quote = connection.ops.quote_name
    referenced_ids: set[int] = set()
    for table, column in store.references.referring_columns(connection):
        referenced_ids |= store.references.referenced_by(
            connection, quote(table), quote(column), ids
        )
    return referenced_ids


def require_unreferenced(connection: Any, id: int, verb: str) -> None:
    """Raise MessageReferenced if a row of another table refers to the message."""
    if referenced(connection, [id]):
        raise MessageReferenced(verb, _referring_tables(connection))


def _referring_tables(connection: Any) -> list[str]:
    columns = for_connection(connection).references.referring_columns(connection)
    return sorted({table for table, _ in columns})


def naming_references(verb: Callable[Concatenate[S, P], R]) -> Callable[Concatenate[S, P], R]:
    """Raise MessageReferenced if a foreign key prevented the deletions of the verb.

    In the caller's transaction, a deferred foreign key makes the caller's commit fail instead, with
    Django's IntegrityError.
    """

    @wraps(verb)
    def run(manager: S, /, *args: P.args, **options: P.kwargs) -> R:
        try:
            return verb(manager, *args, **options)
        except IntegrityError as error:
            if "foreign key" not in str(error).lower():
                raise
            connection: Any = manager.connection  # type: ignore[attr-defined]
            raise MessageReferenced(verb.__name__, _referring_tables(connection)) from error

    return run


SHOWN_IDS = 20


def format_ids(ids: Sequence[int]) -> str:
    """Return the first 20 ids as readable text, and the number of remaining ids."""
    text = ", ".join(f"#{id}" for id in ids[:SHOWN_IDS])
    return text if len(ids) <= SHOWN_IDS else f"{text} (+{len(ids) - SHOWN_IDS})"
