"""A worker's cycle in one round trip, with the functions of migrations 0005 and 0009."""

import json
from base64 import b64encode
from collections.abc import Iterable, Mapping, Sequence
from operator import attrgetter
from typing import Any

from ...limits import QueueLimits
from ...types import Completion, Lease
from ..base.postgresql import MESSAGE_COLUMNS, PostgreSQL
from ..base.rows import MessageRow, in_claim_order
from ..base.rules import IS_LARGE
from ..base.statement import Statement
from ..common import round_trip as common
from ..hand_overs import HandOver
from ..lanes import ClaimRequest, Declined, Lane, RoundTripResult

REPORT = MessageRow._fields.index("errors")

# The function claims by number only, so its rows could add up to gigabytes.
COLUMNS = MESSAGE_COLUMNS.replace(" body,", f" CASE WHEN NOT {IS_LARGE} THEN body END,")


class RoundTrip(PostgreSQL, common.RoundTrip):
    COMPLETE_AND_CLAIM = Statement(f"""
        SELECT {COLUMNS} FROM mqlite_complete_and_claim(
            NULL::mqlite_messages, %(ids)s, %(leases)s, %(names)s, %(lanes)s, %(rooms)s, %(total)s,
            %(secret)s, %(worker)s, 0, %(clock)s, %(lock_wait)s, %(send_wait)s)
    """)

    # The function declines if one of `names` has limits, and skips the other lanes of such queues.
    # A watched queue is among the names only if it has a claimable message.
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
        places = {queue: place for place, queue in enumerate(request.shares, start=1)}
        names = list(dict.fromkeys(lane.queue for lane in request.lanes))
        lanes = [(*lane, places.get(lane.queue) or places[None]) for lane in request.lanes]
        statement, unwatched, watched = self.COMPLETE_AND_CLAIM, names, None
        if request.watched:
            statement = self.WATCH_AND_CLAIM
            unwatched = [name for name in names if name not in request.watched]
            watched = json.dumps([Lane(name) for name in request.watched])
        rows = statement.all(
            self.connection,
            ids=_array(str(lease.id) for lease in completions),
            leases=_encoded(completions),
            names=_array(map(_quoted, unwatched)),
            watched=watched,
            lanes=json.dumps(lanes),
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
        if len(names) > 1:
            claimed.sort(key=lambda row: names.index(row.queue))
        emptied = [request.lanes[place] for place in report["emptied"]]
        bodies = list(map(attrgetter("body"), claimed))
        first_large = bodies.index(None) if None in bodies else None
        return RoundTripResult(
            claimed, report["now"], report["read"], emptied, report["newest"], first_large
        )

    CLAIMABLE = Statement("SELECT claimable, is_limited FROM mqlite_claimable(%(lanes)s, %(now)s)")

    def claimable_queues(self, lanes: Sequence[Lane], *, now: int) -> dict[str, QueueLimits]:
        rows = self.CLAIMABLE.all(self.connection, lanes=json.dumps(lanes), now=now)
        return self.store.claim.with_limits(rows, now=now)


def _encoded(completions: Mapping[Lease, Completion]) -> str:
    """Return the argument `leases` of mqlite_complete(), which migration 0009 describes."""
    leases: dict[int | str, Any] = {}
    for lease, outcome in completions.items():
        values = (lease.lock_token, outcome.retain_ms, outcome.result, lease.queue)
        if isinstance(outcome, HandOver):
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
