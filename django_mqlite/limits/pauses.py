"""The pauses of a queue, a limit key or a group.

Each of these *scopes* has at most two: an operator's, and one that tasks have requested. They are
kept apart, so that neither changes the other.
"""

import json
from collections.abc import Iterable, Sequence
from typing import NamedTuple

MAX_REASON = 200
"""The length of a reason in characters."""


class Pause(NamedTuple):
    """A pause of a queue, or of its limit `key` or its `group`. Times are in epoch milliseconds.

    `until` is None for a pause without an end. If a call has requested it, `requested_by` is that
    call's id and there is no `reason`, because an error's text could reveal arguments.
    """

    since: int
    until: int | None = None
    reason: str = ""
    requested_by: int | None = None
    key: str | None = None
    group: str | None = None

    @property
    def scope(self) -> str:
        return scope_of(key=self.key, group=self.group)

    def holds_at(self, now: int) -> bool:
        """Return whether the pause has not ended by then."""
        return self.until is None or self.until > now


def scope_of(*, key: str | None = None, group: str | None = None) -> str:
    """Return the name under which the pauses of a key, a group or the whole queue are stored."""
    if key is not None:
        return f"key:{key}"
    return "" if group is None else f"group:{group}"


def with_pause(pauses: Sequence[Pause], new: Pause) -> list[Pause]:
    """Return the pauses of a scope with one more, the operator's first.

    An operator's pause replaces the end of the previous one. A request can only extend a request.
    """
    is_request = new.requested_by is not None
    kept = {pause.requested_by is not None: pause for pause in pauses}
    if (old := kept.get(is_request)) is None:
        kept[is_request] = new
    elif not is_request or (new.until or 0) > (old.until or 0):
        kept[is_request] = new._replace(since=old.since, reason=new.reason or old.reason)
    return [kept[kind] for kind in sorted(kept)]


def end_of(pauses: Iterable[Pause]) -> int | None:
    """Return the time at which all have ended; None if one has no end, or there are none."""
    ends = [pause.until for pause in pauses]
    return None if None in ends else max(filter(None, ends), default=None)


def pauses_text(pauses: Iterable[Pause]) -> str:
    """Return the text that stored_pauses() reads."""
    return json.dumps([pause[:4] for pause in pauses])


def stored_pauses(scope: str, text: str) -> list[Pause]:
    """Return the pauses of a scope. A damaged text is a pause without an end."""
    kind, _, name = scope.partition(":")
    key, group = (name if kind == "key" else None), (name if kind == "group" else None)
    try:
        return [
            Pause(int(since), until and int(until), str(reason), by and int(by), key, group)
            for since, until, reason, by in json.loads(text)
        ]
    except ValueError, TypeError, OverflowError, RecursionError:
        return [Pause(0, key=key, group=group)]
