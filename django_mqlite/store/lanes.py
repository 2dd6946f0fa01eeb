"""The arguments and results of a claim in one round trip: see `common/round_trip.py`."""

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from ..utils.validation import MAX_INTEGER
from .base.rows import MessageRow


class Lane(NamedTuple):
    """A range of a queue's claimable messages; the default is all of them."""

    queue: str
    highest_priority: int = MAX_INTEGER
    lowest_priority: int = -MAX_INTEGER - 1
    first_id: int = -MAX_INTEGER - 1


class ClaimRequest(NamedTuple):
    """The messages to claim: at most `limit`, from the lanes in their order.

    `shares` limits individual queues; the key None limits all other queues together. The `watched`
    queues may be missing or have limits, as long as they have no claimable message.
    """

    lanes: Sequence[Lane]
    limit: int
    shares: Mapping[str | None, int]
    secret: str
    worker: str | None
    watched: Collection[str] = ()


class RoundTripResult(NamedTuple):
    """The claimed rows in claim order, and the facts needed to advance the positions."""

    rows: list[MessageRow]
    now: int
    entries_read: int
    """The number of index entries that the claim has read, including those of dead rows."""
    emptied: list[Lane]
    """The lanes in which no claimable message is left."""
    newest_id: int | None
    """The last assigned message id, if the claim read many entries and may read the sequence."""
    first_large: int | None = None
    """The index of the first large message in `rows`. The bodies of large messages are left out."""


class Declined(NamedTuple):
    """The result of a call that has changed nothing."""

    queues: set[str]
    """The queues that are missing or have limits."""
