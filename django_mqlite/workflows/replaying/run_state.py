"""The state that a run keeps between deliveries, in addition to its recorded steps."""

import json
from typing import NamedTuple, Self

from django.db import connections

from ... import timing
from ..models import Step
from ..store import STATE, Row, steps_of

UNKNOWN_STEP = ":unknown"
"""A placeholder in `begun` for a step that failed under 0.2.0, which did not store its name."""

JSON_KEYS = {
    "after_new_step": "ahead",
    "safe_new_steps": "inserted",
    "first_cleanup": "undoing",
    "carried_cancel_at": "carried_cancel",
}


class RunState(NamedTuple):
    """The JSON in a run's STATE row. docs/development/internals.md explains each field.

    `begun`: steps whose function was called, so they may have had an effect even if not recorded.
    `interrupted`: begun steps that have neither returned nor raised, including the running one.
        It is None if an earlier release stored the state; see interrupted_steps().
    `ordinal`: the ordinal of the step that began last, so that a redrive reopens no earlier one.
    `is_shielded`: a cancellation must not end the current wait or the unfinished children.
    `is_receiving`: the run is waiting in receive(), so every new event must wake it.
    `owes_compensation`: the last delivery ended with a failed compensation, its own or a child's.
    `after_new_step`: steps that the run had reached when a deployment inserted one before them.
    `safe_new_steps`: new steps that look_ahead.py has shown not to replace a recorded step.
    `first_cleanup`: the step that began to undo the run after an error between two steps.
    `warning`: a text for operators if the last delivery's code did not match the recorded steps.
    `restarts`: the number of times that flow.restart() has deleted the steps.
    `carried_cancel_at`: when the cancellation pending at the last restart was requested, or 0.
    `compensates`: the option of @workflow in the code of the last delivery.
    `own_limit`: the run's `max_delivery_count` while that is raised for a last attempt, or None.
    """

    begun: tuple[str, ...] = ()
    interrupted: tuple[str, ...] | None = None
    ordinal: int = 0
    is_shielded: bool = False
    is_receiving: bool = False
    owes_compensation: bool = False
    after_new_step: tuple[str, ...] = ()
    safe_new_steps: tuple[str, ...] = ()
    first_cleanup: str = ""
    warning: str = ""
    restarts: int = 0
    carried_cancel_at: int = 0
    compensates: bool = True
    own_limit: int | None = None

    @classmethod
    def from_json(cls, value: str | None) -> Self:
        """Parse the value of as_row(), ignoring any fields that a later release has added."""
        stored, defaults = json.loads(value or "{}"), cls._field_defaults.items()
        values = (stored.get(JSON_KEYS.get(name, name), default) for name, default in defaults)
        return cls._make(tuple(item) if isinstance(item, list) else item for item in values)

    @classmethod
    def load(cls, using: str, run: int) -> Self:
        """Query the state of a run; return the defaults before its first delivery."""
        row = steps_of(connections[using]).find(run, STATE)
        return cls.from_json(row.value if row else None)

    def store(self, using: str, run: int) -> None:
        """Replace the state of a locked run that is not running."""
        row = self.as_row()
        stored = Step.objects.using(using).filter(pk=(run, STATE, 0))
        stored.update(value=row.value, ordinal=row.ordinal)

    def as_row(self) -> Row:
        """Return the row to store. Its `state` repeats `is_shielded` for use in SQL."""
        fields = {JSON_KEYS.get(name, name): value for name, value in self._asdict().items()}
        state = "shielded" if self.is_shielded else "done"
        return Row(STATE, "state", state, self.ordinal, timing.now_ms(), value=json.dumps(fields))
