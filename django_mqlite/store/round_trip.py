"""A worker's cycle in one round trip: complete some messages, and claim the next ones.

Only a database server needs it. It covers the common case. In other cases it changes nothing, and
the caller uses `settle` and `claim`.

PostgreSQL runs mqlite_complete_and_claim(), which calls mqlite_complete(), and mqlite_claimable().
These functions can be read in schema/postgresql/core.sql.
"""

import json
from abc import abstractmethod
from base64 import b64encode
from collections.abc import Collection, Iterable, Mapping, Sequence
from operator import attrgetter
from typing import Any, NamedTuple, Protocol

from ..limits import QueueLimits
from ..types import Completion, Lease
from ..utils.validation import MAX_INTEGER
from .base.postgresql import MESSAGE_COLUMNS, PostgreSQL
from .base.rows import MessageRow, in_claim_order
from .base.rules import IS_LARGE
from .base.statement import Connection, Statement
from .base.subject import Subject
from .claim.common import Claim
from .settle.continuations import Continuation


class ScanRange(NamedTuple):
    """A range of a queue's claimable messages; the default is all of them."""

    queue: str
    highest_priority: int = MAX_INTEGER
    lowest_priority: int = -MAX_INTEGER - 1
    first_id: int = -MAX_INTEGER - 1


class ClaimRequest(NamedTuple):
    """The messages to claim: at most `limit`, from the scan ranges in their order.

    `shares` limits individual queues; the key None limits all other queues together. The `watched`
    queues may be missing or have limits, as long as they have no claimable message.
    """

    ranges: Sequence[ScanRange]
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
    emptied: list[ScanRange]
    """The scan ranges in which no claimable message is left."""
    newest_id: int | None
    """The last assigned message id, if the claim read many entries and may read the sequence."""
    first_large: int | None = None
    """The index of the first large message in `rows`. The bodies of large messages are left out."""


class Declined(NamedTuple):
    """The result of a call that has changed nothing."""

    queues: set[str]
    """The queues that are missing or have limits."""


class RoundTrip(Subject, Protocol):
    @abstractmethod
    def complete_and_claim(
        self,
        completions: Mapping[Lease, Completion],
        request: ClaimRequest,
        *,
        clock: int | None = None,
        timeouts: tuple[float, float] | None = None,
    ) -> RoundTripResult | Declined:
        """Complete all of the leases, store their successors and claim, in one statement.

        Declines if a lease is not held, another transaction uses its row or its group, or a queue
        is missing or has limits, unless it is watched and empty. It also declines unless a
        successor's queue is a standard one without a deduplication window. `clock` replaces the
        server's time, and `timeouts` are the seconds that the server may wait for a lock and for
        this client.
        """

    @abstractmethod
    def claimable_queues(self, ranges: Sequence[ScanRange], *, now: int) -> dict[str, QueueLimits]:
        """Return the same as `claim.claimable_queues()`, but read only these scan ranges."""


REPORT = MessageRow._fields.index("errors")

# The function claims by number only, so its rows could add up to gigabytes.
COLUMNS = MESSAGE_COLUMNS.replace(" body,", f" CASE WHEN NOT {IS_LARGE} THEN body END,")


class PostgreSQLRoundTrip(PostgreSQL, RoundTrip):
    def __init__(self, connection: Connection, claim: Claim) -> None:
        self.connection, self.claim = connection, claim

    COMPLETE_AND_CLAIM = Statement(f"""
        SELECT {COLUMNS} FROM mqlite_complete_and_claim(
            NULL::mqlite_messages, %(ids)s, %(leases)s, %(names)s, %(lanes)s, %(rooms)s, %(total)s,
            %(secret)s, %(worker)s, 0, %(clock)s, %(lock_wait)s, %(send_wait)s)
    """)

    # The function declines if one of `names` has limits, and skips the other scan ranges of such
    # queues. A watched queue is among the names only if it has a claimable message.
    WATCH_AND_CLAIM = Statement(f"""
        SELECT {COLUMNS} FROM mqlite_complete_and_claim(
            NULL::mqlite_messages, %(ids)s, %(leases)s,
            %(names)s::text[] || ARRAY(SELECT claimable FROM mqlite_claimable(
                %(watched)s, coalesce(%(clock)s::text::bigint, mqlite_now()))),
            %(lanes)s, %(rooms)s, %(total)s,
            %(secret)s, %(worker)s, 0, %(clock)s, %(lock_wait)s, %(send_wait)s)
    """)

    def complete_and_claim(
        self,
        completions: Mapping[Lease, Completion],
        request: ClaimRequest,
        *,
        clock: int | None = None,
        timeouts: tuple[float, float] | None = None,
    ) -> RoundTripResult | Declined:
        indexes = {queue: index for index, queue in enumerate(request.shares, start=1)}
        names = list(dict.fromkeys(map(attrgetter("queue"), request.ranges)))
        ranges = [(*scan, indexes.get(scan.queue) or indexes[None]) for scan in request.ranges]
        statement, unwatched, watched = self.COMPLETE_AND_CLAIM, names, None
        if request.watched:
            statement = self.WATCH_AND_CLAIM
            unwatched = [name for name in names if name not in request.watched]
            watched = json.dumps([ScanRange(name) for name in request.watched])
        rows = statement.all(
            self.connection,
            ids=_array([str(lease.id) for lease in completions]),
            leases=_encoded(completions),
            names=_array(map(_quoted, unwatched)),
            watched=watched,
            lanes=json.dumps(ranges),
            rooms=_array(map(str, request.shares.values())),
            total=request.limit,
            secret=request.secret,
            worker=request.worker,
            clock=None if clock is None else str(clock),
            lock_wait=timeouts and f"{timeouts[0]}s",
            send_wait=timeouts and f"{timeouts[1]}s",
        )
        report = json.loads(rows.pop()[REPORT])
        if "unlimited" in report:
            return Declined(set(names).difference(report["unlimited"]))
        claimed = in_claim_order(rows)
        if len(names) > 1 and len(claimed) > 1:
            claimed.sort(key=lambda row: names.index(row.queue))
        emptied = [request.ranges[index] for index in report["emptied"]]
        bodies = list(map(attrgetter("body"), claimed))
        first_large = bodies.index(None) if None in bodies else None
        return RoundTripResult(
            claimed, report["now"], report["read"], emptied, report["newest"], first_large
        )

    CLAIMABLE = Statement("SELECT claimable, is_limited FROM mqlite_claimable(%(lanes)s, %(now)s)")

    def claimable_queues(self, ranges: Sequence[ScanRange], *, now: int) -> dict[str, QueueLimits]:
        rows = self.CLAIMABLE.all(self.connection, lanes=json.dumps(ranges), now=now)
        return self.claim.with_limits(rows, now=now)


def _encoded(completions: Mapping[Lease, Completion]) -> str:
    """Return the argument `leases` of mqlite_complete(), a JSON object.

    It maps each id to [token, retention, result, queue]. The ids of continuations are under the key
    "hand_overs" and also have the new body, and the messages to store are under "successors".
    """
    leases: dict[int | str, Any] = {}
    for lease, outcome in completions.items():
        values = (lease.lock_token, outcome.retain_ms, outcome.result, lease.queue)
        if isinstance(outcome, Continuation):
            leases.setdefault("hand_overs", {})[lease.id] = (*values, _base64(outcome.body))
            leases.setdefault("successors", []).extend(
                {**new._asdict(), "body": _base64(new.body)} for new in outcome.successors
            )
        else:
            leases[lease.id] = values
    return json.dumps(leases)


def _base64(body: bytes | None) -> str | None:
    return None if body is None else b64encode(body).decode()


def _array(elements: Iterable[str]) -> str:
    """Return the literal of an array; psycopg is slow at adapting a list."""
    return f"{{{','.join(elements)}}}"


def _quoted(text: str) -> str:
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'
