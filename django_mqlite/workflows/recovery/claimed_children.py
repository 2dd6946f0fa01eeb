"""Keep the children of a cancelled or discarded run from starting.

The sweep discards them in batches, and workers go on claiming between two batches. A worker
therefore checks each claim that has children, usually with one query.
"""

import re
from collections.abc import Mapping, Sequence
from itertools import compress

from django.db import connections

from ...message.task_properties import REPLY_TO
from ...models import Message
from ...operations.bulk import apply_to_ids
from ...operations.changes import DISCARD
from ...queue.delivery.settle import NotStarted, Settlement, restoring_states, settle
from ...queue.support.decorator import operation
from ...transactions import write_transaction
from ...transactions.own_connections import short_lock_waits
from ..store import RunStatus, Steps, steps_of
from ..sweep import wake_parents

MAX_ANCESTORS = 10
"""Maximum generations that are checked, because each takes a query. The sweep passes the discard of
a more distant run down to them."""

RUN_ID = re.compile(f"{REPLY_TO}([0-9]{{1,18}})")


def discard_stopped(using: str, claimed: Sequence[Message]) -> list[Message]:
    """Discard and return the claimed children that the sweep has not reached in time."""
    children = [m for m in claimed if m.reply_to and m.reply_to.startswith(REPLY_TO)]
    if not (children and (ids := stopped_children(using, children))):
        return []
    stopped = [child for child in children if child.pk in ids]
    _discard(using, stopped)
    wake_parents(using, list(ids))
    return stopped


def stopped_children(using: str, claimed: Sequence[Message]) -> set[int]:
    """Return the ids of the claimed children that must not start."""
    steps = steps_of(connections[using])
    addresses = map(RUN_ID.fullmatch, {child.reply_to or "" for child in claimed})
    runs = {int(address[1]) for address in addresses if address}
    statuses = _with_ancestors(steps, runs)
    if not any(status.is_stopped for status in statuses.values()):
        return set()
    discarding = [run for run in runs if _is_discarding(run, statuses)]
    return steps.stopped((child.pk for child in claimed), discarding=discarding)


def _with_ancestors(steps: Steps, runs: set[int]) -> dict[int, RunStatus]:
    statuses: dict[int, RunStatus] = {}
    for _ in range(MAX_ANCESTORS):
        if runs:
            statuses |= (generation := steps.statuses(runs))
            runs = {run.parent for run in generation.values() if run.parent} - statuses.keys()
    return statuses


def _is_discarding(run: int | None, statuses: Mapping[int, RunStatus]) -> bool:
    while run is not None and (status := statuses.get(run)):
        if status.is_discarding:
            return True
        run = status.parent
    return False


@operation(retries=True)
def _discard(using: str, children: Sequence[Message]) -> None:
    """Undo the claims first, or the children would count as interrupted, and so be in doubt."""
    undone = [Settlement(child, NotStarted()) for child in children]
    with (
        short_lock_waits(using),
        restoring_states(undone),
        write_transaction(using) as (connection, now),
    ):
        held = compress(children, settle(connection, undone, now=now))
        apply_to_ids(using, DISCARD, [child.pk for child in held])
