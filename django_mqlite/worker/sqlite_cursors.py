"""Track the cursors of SQLite connections, and close those that a handler leaves open.

A query with unread rows keeps its snapshot or its write lock. That would prevent checkpoints of the
WAL and make the next write transaction fail.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from weakref import WeakSet

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.sqlite3.base import DatabaseWrapper as DjangoEngine

from ..sqlite3.base import DatabaseWrapper as OwnEngine


def close_cursors(connection: BaseDatabaseWrapper) -> None:
    """Close the cursors of the driver's connection. Call this outside a transaction."""
    if cursors := getattr(connection.connection, "cursors", None):
        for cursor in list(cursors):
            cursor.close()


@contextmanager
def tracked_cursors() -> Iterator[None]:
    """Give new connections of Django's engine `cursors`, which the package's engine always has."""
    with ExitStack() as restore:
        for connection in connections.all():
            if isinstance(connection, DjangoEngine) and not isinstance(connection, OwnEngine):
                settings = connection.settings_dict  # shared by all threads
                options = settings["OPTIONS"]
                restore.callback(settings.update, OPTIONS=options)
                factory = options.get("factory", connection.Database.Connection)
                if isinstance(factory, type):
                    settings["OPTIONS"] = {**options, "factory": _tracking(factory)}
        yield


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
