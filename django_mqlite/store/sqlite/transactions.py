"""Begin a transaction that holds the write lock."""

from ..base.statement import Connection, Statement

BEGIN = Statement("BEGIN IMMEDIATE")


def begin(connection: Connection) -> None:
    """Wait for the write lock and begin a transaction, without Django's atomic()."""
    BEGIN.run(connection)
