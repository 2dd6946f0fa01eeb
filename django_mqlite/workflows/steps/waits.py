"""Record a wait, a receive or a sleep, and end it by an event, its deadline or a cancellation."""

import json
from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from ... import timing
from ...task_backend.values import decoded
from ...transactions import write_transaction
from ...utils.local_time import aware_time
from ..journal import Journal, repeatable
from ..store import EVENT, Row
from .inbox import mark_read, oldest_event

type Deadline = Callable[[int], int]
"""A function from the present to the deadline, which is 0 for none."""


class Event(NamedTuple):
    """The `name` and the `value` of an event that `flow.receive()` has read."""

    name: str
    value: Any


def event_of(step: Row) -> Event:
    """Return the event with which a receive has ended."""
    ((name, document),) = json.loads(step.value or "{}").items()
    return Event(name, decoded(document, allow_deleted=True))


def deadline_of(limit: timing.Duration | datetime | None, kind: str) -> Deadline:
    """Return the deadline of a new step. One that has passed ends the step at once."""
    if limit is None and kind != "sleep":
        return lambda now: 0
    if isinstance(limit, datetime):
        at = timing.epoch_ms(aware_time(limit))
        return lambda now: min(max(at, 1), now + timing.MAX_DURATION_MS)
    seconds = limit.total_seconds() if isinstance(limit, timedelta) else limit
    if isinstance(seconds, int | float) and seconds < 0:
        return lambda now: now
    duration = timing.milliseconds(limit, "the duration")  # type: ignore[arg-type]
    return lambda now: now + duration


@repeatable
def record_wait(journal: Journal, given: Row, due: Deadline | None, *, is_cancelled: bool) -> Row:
    """Store the step, which is new if it has `due`; end it if it can; return it."""
    steps = journal.steps
    with write_transaction(journal.using) as (_, now):
        step = steps.reach(
            journal.run, given._replace(started_at=now, due=due(now)) if due else given
        )
        if (step.kind, step.state) == ("receive", "open"):
            step = journal.save(_received(journal, step._replace(value=given.value), now))
        if step.state == "open" and (is_cancelled or 0 < step.due <= now):
            state = "done" if step.kind == "sleep" else "timed_out"
            step = step._replace(state="cancelled" if is_cancelled else state)
            steps.end(journal.run, step.name, step.state, now=now)
            if is_cancelled:
                journal.end_request(now)
        if due or step.state != "open":
            journal.lock_and_reset(now)
    return step


def _received(journal: Journal, step: Row, now: int) -> Row:
    """Return the step, ended with the oldest of its events if there is one."""
    event = oldest_event(journal.steps, journal.run, json.loads(step.value or "[]"))
    if event is None:
        return step
    mark_read(journal.steps, journal.run, event)
    value = f"{{{json.dumps(event.name.removeprefix(EVENT))}:{event.value}}}"
    return step._replace(state="done", finished_at=now, value=value)
