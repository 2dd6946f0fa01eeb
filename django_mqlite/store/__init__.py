"""SQL and invariants. `common` declares the operations, and each database has a package."""

from collections.abc import Callable

from ..exceptions import UnsupportedDatabase
from .common import Store
from .postgresql import PostgreSQLStore
from .sqlite import SQLiteStore
from .statement import Connection

__all__ = ["VENDORS", "for_connection"]

VENDORS: dict[str, Callable[[Connection], Store]] = {
    "sqlite": SQLiteStore,
    "postgresql": PostgreSQLStore,
}


def for_connection(connection: Connection) -> Store:
    """Return the store of the connection; raise UnsupportedDatabase if its database has none."""
    store: Store | None = connection.__dict__.get("mqlite_store")
    if store is None or store.connection is not connection:  # a copy needs a store of its own
        if connection.vendor not in VENDORS:
            raise UnsupportedDatabase(connection.vendor)
        store = connection.__dict__["mqlite_store"] = VENDORS[connection.vendor](connection)
    return store
