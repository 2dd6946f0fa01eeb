"""The base of each subject of a store."""

import string
from abc import abstractmethod
from collections.abc import Iterable, Mapping
from typing import ClassVar, Protocol

from ...types import Lease
from .statement import Connection, Statement, Template


class Subject(Protocol):
    """Operations that belong together, and the hooks with which both databases can share them.

    A statement that differs only in spelling is a Template. If the query plan depends on the
    difference, however small, each database has the whole statement. For any other difference, a
    database overrides the whole method.
    """

    connection: Connection

    def __init__(self, connection: Connection) -> None:
        self.connection = connection

    @abstractmethod
    def array(self, values: Iterable[int | str]) -> object:
        """Return the values as one parameter of a statement."""

    @abstractmethod
    def lease_values(self, leases: Iterable[Lease]) -> dict[str, object]:
        """Return the parameters of a statement that reads a batch of leases."""

    @abstractmethod
    def lock_messages(self, ids: Iterable[int], *, now: int = 0, to_delete: bool = False) -> int:
        """Lock the messages and their groups; return the time after the wait, at least `now`."""


class Dialect(Subject):
    """The base of a database's subjects. It fills in the templates that they inherit."""

    WORDS: ClassVar[Mapping[str, str]]
    """The spelling of each `$word` of a Template."""

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        for name in dir(cls):
            if isinstance(template := getattr(cls, name, None), Template):
                setattr(cls, name, Statement(string.Template(template.sql).substitute(cls.WORDS)))
