"""The database engine `django_mqlite.libsql`: SQLite's dialect on a Turso or libSQL server.

The engine's vendor is "sqlite", so it uses SQLite's store and migrations; code that needs a file
calls is_libsql() first. `server.py` sends a request, `stream.py` speaks the protocol, and
`connection.py` decides what is retried. `transactions/libsql.py` supplies the server's time.

The rest of the package imports only this module and `errors.py`, which do not need the extra.
"""

from .errors import OutcomeUnknown, ServerUnavailable, TransactionLost

__all__ = ["OutcomeUnknown", "ServerUnavailable", "TransactionLost"]

MAX_MESSAGE_BYTES = 4_000_000
"""The server refuses rows above 5,000,000 bytes, and a message needs room for leases and errors."""


def is_libsql(connection: object) -> bool:
    """Return whether the connection has this engine. Its vendor is "sqlite", like a file's."""
    return getattr(connection, "is_libsql", False)


def query_cost(connection: object) -> int:
    """Return the factor by which background work polls less often, and in smaller batches.

    Each query is an HTTP request, and the server gives a transaction only five seconds.
    """
    return 10 if is_libsql(connection) else 1
