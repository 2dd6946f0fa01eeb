"""The database engine `django_mqlite.libsql`: SQLite's dialect on a Turso or libSQL server.

The engine's vendor is "sqlite", so it uses SQLite's store and migrations. `server.py` sends a
request, `stream.py` speaks the protocol, and `connection.py` decides what is retried.
`transactions/libsql.py` supplies the server's time.

The rest of the package imports only this module and `errors.py`, which do not need the extra.
"""

from .errors import OutcomeUnknown, ServerUnavailable, TransactionLost

__all__ = ["OutcomeUnknown", "ServerUnavailable", "TransactionLost"]
