"""The position of a loop, its stored form, and how a later attempt finds it again."""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from hashlib import sha256
from typing import Any, NamedTuple, Protocol, Self

type Mark = tuple[int, Any]
"""The number of finished items, and the key of the last one."""

type Page = Iterable[tuple[Mark, Any]]
"""Items or lists of them, each after the mark that applies once it is finished."""


class Identity(NamedTuple):
    """The facts by which a loop is recognized. A deployment may change the rest of its query."""

    source: str
    """The model and the direction, or "items"."""

    name: str | None
    """The digest of the name that the task has given to the loop."""

    equalities: dict[str, str]
    """The digests of the values that the filter requires, by column."""

    def fits(self, other: Identity) -> bool:
        """Return False for another source or name, or if the two filters exclude each other."""
        own, others = self.equalities, other.equalities
        return self[:2] == other[:2] and all(own[n] == others[n] for n in own if n in others)


@dataclass(slots=True)
class Position:
    """The position of one loop. Other threads read it, so each item changes only `mark`."""

    identity: Identity
    resumed_at: Mark = (0, None)
    """The mark that earlier attempts have reached, with the stored form of its key."""
    total: int | None = None
    has_ended: bool = False
    mark: Mark | None = None
    source: Source | None = None
    """The items, once this attempt has begun the loop."""

    @property
    def finished(self) -> int:
        return (self.mark or self.resumed_at)[0]

    def document(self) -> dict[str, Any]:
        has_ended, mark, source = self.has_ended, self.mark, self.source
        finished, key = self.resumed_at
        if mark is not None and source is not None:
            finished, key = mark[0], source.encode_key(mark[1])
        if has_ended and source is not None and not source.keeps_last_key:
            key = None
        facts = {"finished": finished, "key": key, "total": self.total, "ended": has_ended}
        return self.identity._asdict() | facts

    @classmethod
    def of(cls, document: dict[str, Any]) -> Self:
        identity = Identity(document["source"], document["name"], document["equalities"])
        mark = document["finished"], document["key"]
        return cls(identity, mark, document["total"], document["ended"])


class Source(Protocol):
    """The items of a loop."""

    identity: Identity

    keeps_last_key: bool
    """False if an ended loop does not need its key, which may be personal data."""

    def continues(self, position: Position) -> bool:
        """Return False if the position is evidently one in other items."""

    def count(self, position: Position) -> int | None:
        """Return the number of all items, if it can be known."""

    def pages(self, position: Position, keep_alive: Callable[[], None]) -> Iterator[Page]:
        """Yield what follows the position. `keep_alive` is called for each item that is skipped."""

    def load(self, item: Any) -> list[Any]:
        """Return the item of an atomic loop as it is now, in a list that is empty if it is gone."""

    def encode_key(self, key: Any) -> object:
        """Return the key of a mark in the types of JSON."""


def digest(value: object) -> str:
    """Return a short digest, because the value may be long or private."""
    return sha256(ascii(value).encode()).hexdigest()[:12]
