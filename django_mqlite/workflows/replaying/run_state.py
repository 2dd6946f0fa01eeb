"""The facts about a run that its recorded steps do not show."""

import json
from typing import Any, NamedTuple, Self

from django.db import connections

from ... import timing
from ..store import STATE, Row, steps_of

UNKNOWN_STEP = ":unknown"
"""The name in `begun` after a failed delivery by 0.2.0, which did not store that name."""


class RunState(NamedTuple):
    """The content of the row STATE, which the first delivery of a run stores.

    `begun`: the steps whose function has been called. Those that are not recorded may have had
    their effect. They have no row of their own, because a worker of 0.2.0 could not end it.
    `interrupted`: those with an attempt that has neither returned nor raised, as the running one.
    It is None if an earlier release has stored the state; see `interrupted_steps()`.
    `ordinal`: that of the step that began last. It keeps a redrive from reopening an earlier one.
    `is_shielded`: a cancellation does not affect the current wait or the open children.
    `is_receiving`: the run waits in receive(), so every new event wakes it.
    `owes_compensation`: the last delivery ended because a compensation, or a child's, had failed.
    `ahead`: recorded work, and the steps after it, in front of which new code has put a step.
    `inserted`: new steps after which a replay has found the run's versions; see look_ahead.py.
    `undoing`: the first step of a cleanup after an error in the workflow's own code.
    `warning`: the way in which the code of the last delivery did not match the recorded steps.
    `restarts`: how often flow.restart() has deleted the steps.
    `carried_cancel`: the time of the request to cancel that was open at the last restart, or 0.
    """

    begun: tuple[str, ...] = ()
    interrupted: tuple[str, ...] | None = None
    ordinal: int = 0
    is_shielded: bool = False
    is_receiving: bool = False
    owes_compensation: bool = False
    ahead: tuple[str, ...] = ()
    inserted: tuple[str, ...] = ()
    undoing: str = ""
    warning: str = ""
    restarts: int = 0
    carried_cancel: int = 0

    @classmethod
    def from_json(cls, value: str | None) -> Self:
        """Return the state that as_row() has stored, without fields of a later release."""
        stored = json.loads(value or "{}")
        fields: dict[str, Any] = {
            name: tuple(field) if isinstance(field, list) else field
            for name, field in stored.items()
            if name in cls._fields
        }
        return cls(**fields)

    @classmethod
    def of(cls, using: str, run: int) -> Self:
        """Query the state of a run."""
        row = steps_of(connections[using]).find(run, STATE)
        return cls.from_json(row.value if row else None)

    def as_row(self) -> Row:
        """Return the row to store."""
        state, value = "shielded" if self.is_shielded else "done", json.dumps(self._asdict())
        return Row(STATE, "state", state, self.ordinal, timing.now_ms(), value=value)
