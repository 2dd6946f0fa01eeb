"""The SQL of the core, by subject. `for_connection(connection).claim` is the subject "claim".

A subject is a file with the shared class, followed by the classes for SQLite and PostgreSQL. A
large subject is a folder with a file for each of the three. `stores.py` lists the subjects,
`base/` has the parts that they share, and `database/` is about the database as a whole.

A method performs one complete read or write. The operations choose the transaction and the time.
"""

from collections.abc import Callable

from ..exceptions import UnsupportedDatabase
from .base.connection_state import state_of
from .base.statement import Connection
from .stores import PostgreSQLStore, SQLiteStore, Store

__all__ = ["VENDORS", "FeatureStore", "for_connection"]


VENDORS: dict[str, Callable[[Connection], Store]] = {
    "sqlite": SQLiteStore,
    "postgresql": PostgreSQLStore,
}


def for_connection(connection: Connection) -> Store:
    """Return the store of the connection; raise UnsupportedDatabase if its database has none."""
    state = state_of(connection)
    store: Store | None = state.store
    if store is None:
        if connection.vendor not in VENDORS:
            raise UnsupportedDatabase(connection.vendor)
        store = state.store = VENDORS[connection.vendor](connection)
    return store


class FeatureStore[S]:
    """The SQL of a feature. Call it with a connection to get the subject for that database."""

    def __init__(self, sqlite: type[S], postgresql: type[S]) -> None:
        self.vendors: dict[str, Callable[..., S]] = {"sqlite": sqlite, "postgresql": postgresql}

    def __call__(self, connection: Connection) -> S:
        if connection.vendor not in self.vendors:
            raise UnsupportedDatabase(connection.vendor)
        return self.vendors[connection.vendor](connection)
