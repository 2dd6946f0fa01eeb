"""The database as a whole: its size and settings, its write lock, and the commits of others."""

from abc import abstractmethod
from typing import Protocol

from ..base.rows import FileFacts, ServerFacts
from ..base.statement import Statement
from ..base.subject import Subject


class Storage(Subject, Protocol):
    ACQUIRE_WRITE_LOCK: Statement = Statement(
        "UPDATE mqlite_meta SET value = value WHERE key IS NULL"
    )

    def acquire_write_lock(self) -> None:
        """Write nothing, but fail in a database that is read-only, and wait for SQLite's lock.

        A transaction that began as DEFERRED fails at once if it has read and another writer has
        committed since. Only the owner of the transaction can retry it.
        """
        self.ACQUIRE_WRITE_LOCK.run(self.connection)

    @abstractmethod
    def facts(self) -> FileFacts | ServerFacts:
        """Return the current facts about the file, or about the server and the queue's tables."""

    @abstractmethod
    def oldest_transaction(self) -> int | None:
        """Return the seconds of the oldest transaction that vacuum waits for, 0 without one."""

    @abstractmethod
    def data_version(self) -> int:
        """Return a number that changes when another connection commits.

        This uses the open connection of the driver: an idle worker calls it four times a second,
        and Django's cursor would double its cost and fill the query log.
        """
