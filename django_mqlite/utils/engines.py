"""The differences between the database engines, apart from their SQL."""

from typing import Any, NamedTuple


class Engine(NamedTuple):
    name: str
    is_remote: bool = True
    """True for a server, whose replies can be lost; False if the database runs in this process."""
    uses_http: bool = False
    """True if each query is an HTTP request. There is no session to listen on or to terminate."""
    has_short_transactions: bool = False
    """True if the server ends a transaction after a few seconds."""
    query_cost: int = 1
    """Background work multiplies its intervals and divides its batch sizes by this factor."""
    max_message_bytes: int | None = None
    """The maximum size of a message. An enqueue checks it only above LARGE_WRITE."""
    max_statement_bytes: int = 16 * 1024 * 1024
    """The maximum size of the messages in one INSERT. The driver copies each bound value."""


ENGINES = {"sqlite": Engine("sqlite", is_remote=False), "postgresql": Engine("postgresql")}


def engine_of(connection: Any) -> Engine:
    """Return the engine that the connection declares, or else that of its vendor."""
    declared = getattr(connection, "mqlite_engine", None)
    return declared or ENGINES.get(connection.vendor) or Engine(connection.vendor)
