"""The work that keeps a worker from exiting, at a shutdown or while its database fails."""

from django.db import connections

from ...utils.engines import engine_of
from ..running.pool import Pool
from ..surroundings.handler_connections import has_open_transaction
from .pending_settles import PendingSettles


class UnfinishedWork:
    """The running handlers and receivers of a worker, and the outcomes that it has not stored."""

    def __init__(self, using: str, pool: Pool, settles: PendingSettles) -> None:
        self._using, self._pool, self._settles = using, pool, settles

    @property
    def exists(self) -> bool:
        has_work = self._has_deliveries or self._pool.has_receivers
        return has_work or self._settles.lost_claims.are_unchecked

    @property
    def is_saving(self) -> bool:
        """True if the worker should wait a little beyond its shutdown timeout."""
        return bool(self._settles.messages()) or self._pool.is_saving or self._pool.has_receivers

    @property
    def may_give_up(self) -> bool:
        """True if the worker may exit because the database keeps failing.

        An exit loses the outcomes that are not stored yet, so their handlers would run again. The
        worker therefore keeps retrying while it has deliveries. On a server, these include the
        messages of a claim whose reply was lost.
        """
        if engine_of(connections[self._using]).is_remote:
            return not self.exists
        # A stuck handler may hold SQLite's write lock on a connection that Django does not know, so
        # it cannot be rolled back. Only an exit releases the lock.
        return not self._has_deliveries or (self._pool.is_retiring and not has_open_transaction())

    @property
    def _has_deliveries(self) -> bool:
        return bool(self._pool.awaited or self._settles.messages())
