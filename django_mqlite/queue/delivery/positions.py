"""Store the positions of a call's loops. `loops/` defines the document of each.

They are a property, so that they stay with the call when it is retried, moved or exported.
"""

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ...exceptions import LockLost
from ...message.task_properties import ADVANCED_AT, POSITION
from ...store import for_connection
from .progress import document_of

if TYPE_CHECKING:
    from ...models import Message

type Documents = Sequence[dict[str, Any]]


def read_properties(message: Message) -> dict[str, Any]:
    """Return the stored properties. Those of the instance may have been changed."""
    leases = for_connection(connections[str(message._state.db)]).leases
    return dict(json.loads(leases.properties(message.pk) or "{}"))


def loops_in(properties: Mapping[str, Any]) -> Documents:
    return list(json.loads(properties.get(POSITION, "[]")))


def with_loops(properties: Mapping[str, Any], loops: Documents) -> str:
    return json.dumps({**properties, POSITION: json.dumps(loops)})


def steps_of(loops: Documents) -> int:
    """Return a number that grows with each item that is finished, and each loop that ends."""
    return sum(loop["finished"] + loop["ended"] for loop in loops)


def finished_items(message: Message) -> int:
    """Return the number of items that the call's loops have finished; 0 for a damaged row."""
    with suppress(AttributeError, KeyError, TypeError, ValueError):
        return sum(int(loop["finished"]) for loop in loops_in(message.properties))
    return 0


def has_advanced_since(message: Message, time: object) -> bool:
    """Return whether a loop of the call has advanced at or after this stored time."""
    with suppress(KeyError, TypeError, ValueError):
        return isinstance(time, int) and int(message.properties[ADVANCED_AT]) >= time
    return False


def save_position(message: Message, properties: str, *, now: int) -> bool:
    """Store the properties and the progress; return whether a pause holds the message.

    Raises LockLost.
    """
    leases = for_connection(connections[str(message._state.db)]).leases
    lease, progress = message.lease, message.delivery.progress
    newest = progress.newest or (None, "")
    document = json.dumps(document_of(newest, now))
    is_paused = lease and leases.save_position(lease, properties, document, now=now)
    if is_paused is None:
        raise LockLost(message.queue, message.pk, "set the progress of")
    progress.mark_written(newest)
    return bool(is_paused)


def keep_position(connection: BaseDatabaseWrapper, message: Message) -> None:
    """Store the last position of an attempt whose message this transaction has locked to settle.

    A discard may have ended the lease, and a retry must still know what has been finished. The
    position therefore needs no lease, but only moves forward, and only while no attempt runs.
    """
    if (loops := message.delivery.progress.position) is None:
        return
    properties = read_properties(message)
    if steps_of(loops) > steps_of(loops_in(properties)):
        for_connection(connection).leases.keep_position(message.pk, with_loops(properties, loops))
