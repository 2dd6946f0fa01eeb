"""SQL and invariants. `common` declares the operations, and each database has a package."""

from collections.abc import Callable
from pkgutil import resolve_name
from typing import TYPE_CHECKING

from ..exceptions import UnsupportedDatabase

if TYPE_CHECKING:
    from .common import Store
    from .statement import Connection

__all__ = ["VENDORS", "for_connection", "store_class"]

VENDORS = {"sqlite": "sqlite:SQLiteStore", "postgresql": "postgresql:PostgreSQLStore"}


def store_class(vendor: str) -> "Callable[[Connection], Store]":
    """Import and return the store of a vendor; raise UnsupportedDatabase if there is none."""
    if vendor not in VENDORS:
        raise UnsupportedDatabase(vendor)
    store: Callable[[Connection], Store] = resolve_name(f"{__name__}.{VENDORS[vendor]}")
    return store


def for_connection(connection: "Connection") -> "Store":
    """Return the store of the connection; raise UnsupportedDatabase if its database has none."""
    store: Store | None = connection.__dict__.get("mqlite_store")
    if store is None or store.connection is not connection:  # a copy needs a store of its own
        store = connection.__dict__["mqlite_store"] = store_class(connection.vendor)(connection)
    return store
