"""The events that a run has not read yet, in the order of their arrival.

The first event of a name is stored in the row of the wait with that name. Unless the run is waiting
there, it also gets a row of the kind "event" without a value, which gives it a position. Appended
events have only such a row, with their value.
"""

from collections.abc import Iterable
from secrets import randbits

from ..store import Row, Steps

MAX_UNREAD = 10_000
"""Maximum appended events that a run has not read, which is as many as it can have steps."""


def add_event(steps: Steps, run: int, name: str, value: str | None, *, now: int) -> bool:
    """Store an event behind the others; return False if the run has ended. Raises ValueError."""
    count, last = steps.events(run)
    if value is not None and count >= MAX_UNREAD:
        raise ValueError(f"Run #{run} already has the maximum of {MAX_UNREAD:,} unread events.")
    # With a random gap, concurrent senders need not wait for each other.
    return steps.add_event(run, name, value, position=last + 1 + randbits(40), now=now)


def oldest_event(steps: Steps, run: int, names: Iterable[str]) -> Row | None:
    """Return the oldest unread event that has one of the names, or None."""
    unread = []
    for name in names:
        rows, first = steps.oldest_events(run, name), steps.find(run, name)
        if first and (first.kind, first.state, first.ordinal) == ("wait", "done", 0):
            unread.append((next((row.position for row in rows if row.value is None), 0), first))
        else:
            unread += [(row.position, row) for row in rows if row.value is not None]
    return min(unread, key=lambda item: item[0])[1] if unread else None


def mark_read(steps: Steps, run: int, event: Row) -> None:
    """Remove an event from the unread ones. The first of a name remains, so that it counts once."""
    if event.position:
        steps.delete(run, event)
    else:
        steps.end(run, event.name, "read", now=event.finished_at)


def renew_first_events(steps: Steps, run: int) -> None:
    """After a restart has deleted the first event of a name, put the next one in its place."""
    for name in steps.event_names(run):
        if steps.find(run, name) is not None:
            continue
        for row in steps.oldest_events(run, name):
            steps.delete(run, row)
            if row.value is not None:
                steps.send(run, name, row.value, now=row.finished_at)
                steps.add_event(run, name, None, position=row.position, now=row.finished_at)
                break
