"""Track the cursors of SQLite connections, and close those that a handler leaves half read.

A query with unread rows keeps its snapshot or its write lock. That would prevent checkpoints of the
WAL and make the next write transaction fail.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from weakref import WeakSet

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.sqlite3.base import DatabaseWrapper as DjangoEngine

from ...sqlite3.base import DatabaseWrapper as OwnEngine


def close_unread_cursors(connection: BaseDatabaseWrapper) -> None:
    """Close the cursors that have unread rows, and keep the others. Not within a transaction."""
    for cursor in list(getattr(connection.connection, "cursors", ())):
        try:
            is_read = cursor.fetchone() is None
        except Exception:  # noqa: BLE001 - closed, interrupted, or a converter of the project failed
            is_read = False
        if not is_read:
            cursor.close()


@contextmanager
def tracked_cursors() -> Iterator[None]:
    """Record the cursors of new connections of Django's SQLite engine in `connection.cursors`.

    The package's engine does that itself. A `factory` in OPTIONS that is not a class cannot be
    subclassed, so its cursors are not tracked.
    """
    original = DjangoEngine.get_connection_params

    def get_connection_params(self: DjangoEngine) -> dict[str, Any]:
        params = original(self)
        factory = params.get("factory", self.Database.Connection)
        if isinstance(factory, type) and not isinstance(self, OwnEngine):
            params["factory"] = _tracking(factory)
        return params

    # On the class, because a handler may add an alias, for example one for each tenant.
    DjangoEngine.get_connection_params = get_connection_params  # type: ignore[method-assign, assignment]
    try:
        yield
    finally:
        DjangoEngine.get_connection_params = original  # type: ignore[method-assign]


def _tracking(factory: type) -> type:
    """Return a subclass of the driver's connection class, or of the project's, with `cursors`."""

    class TrackingConnection(factory):  # type: ignore[misc]
        def __init__(self, *args: object, **kwargs: object) -> None:
            self.cursors: WeakSet[object] = WeakSet()
            super().__init__(*args, **kwargs)

        def cursor(self, *args: object, **kwargs: object) -> object:
            self.cursors.add(cursor := super().cursor(*args, **kwargs))
            return cursor

        def execute(self, *args: object, **kwargs: object) -> object:
            """Track this cursor too: the driver creates it without calling cursor()."""
            self.cursors.add(cursor := super().execute(*args, **kwargs))
            return cursor

    return TrackingConnection
