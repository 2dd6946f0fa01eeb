"""SQL and invariants. `common` declares the operations, and each database has a package."""

from collections.abc import Callable

from ..exceptions import UnsupportedDatabase
from .base.connection_state import state_of
from .base.statement import Connection
from .common import Store
from .postgresql import PostgreSQLStore
from .sqlite import SQLiteStore

__all__ = ["VENDORS", "for_connection"]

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
