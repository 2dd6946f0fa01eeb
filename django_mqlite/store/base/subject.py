"""The base of each subject of a store."""

from abc import abstractmethod
from collections.abc import Iterable
from typing import Protocol

from ...types import Lease
from .statement import Connection


class Subject(Protocol):
    """Operations that belong together, and the hooks with which both databases can share them.

    For any other difference, a database overrides the whole method. Do not share SQL that differs:
    small differences decide the query plan.
    """

    connection: Connection

    @abstractmethod
    def array(self, values: Iterable[int | str]) -> object:
        """Return the values as one parameter of a statement."""

    @abstractmethod
    def lease_values(self, leases: Iterable[Lease]) -> dict[str, object]:
        """Return the parameters of a statement that reads a batch of leases."""

    @abstractmethod
    def lock_messages(self, ids: Iterable[int], *, now: int = 0, to_delete: bool = False) -> int:
        """Lock the messages and their lines; return the time after the wait, at least `now`."""
