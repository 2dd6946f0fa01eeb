"""The rows of the table of steps."""

from typing import NamedTuple

BATCH, CANCEL = ":batch", ":cancel"
"""The reserved names: the members of a batch, and a request to cancel, which is open until the run
has raised Cancelled."""

STATE, EVENT = ":state", ":event:"
"""The name of the row that stores a RunState, and the prefix of the rows of unread events."""

INTERRUPTION = ":interruption"
"""The name of a row whose position is the id of a child that was interrupted. Its state is pending,
or decided if an operator has resumed the child as failed at `started_at`."""

IN_DOUBT = "in_doubt"
"""A key in the value of a failed child. It is true if the run has stopped because the child may
have had its effect, and false if an operator has decided that it has not."""


class Row(NamedTuple):
    """A step, or one of its children. Times are epoch milliseconds, and 0 means none.

    `kind`: step, gather, wait, receive, sleep, version, cancel, state, event, interruption, child.
    `state`: open, done, failed, timed_out or cancelled. A version that the code must know is
    pinned, an event that receive() has returned is read, and the row STATE can be shielded.
    A step that has succeeded with a value that cannot be stored is unstored, and has that error.
    `ordinal`: counts the steps in the order in which the run reached them. It is 0 for an event
    that the run has not waited for yet, and for a version, a request to cancel and a child.
    `value`: the result as JSON, or an object with the error's `reason`, `class` and `message`.
    A gather has the digests of its calls, and an open receive has the names of its events.
    `position`: 0 for the step. A sibling that a child has added has its own id as its position.
    `redriven`: the run was redriven, and has yet to redrive the failed children of this step.
    """

    name: str
    kind: str
    state: str
    ordinal: int = 0
    started_at: int = 0
    due: int = 0
    finished_at: int = 0
    value: str | None = None
    position: int = 0
    child: int | None = None
    redriven: bool = False


class RunStatus(NamedTuple):
    """The facts about a run that decide whether its children may start.

    `parent`: the run that waits for this one, or None.
    `is_stopped`: it was discarded, or has an open request to cancel.
    `is_discarding`: it was discarded, and the sweep has not finished with it. After that, an
    operator may retry one of its children.
    """

    parent: int | None
    is_stopped: bool
    is_discarding: bool


class Counts(NamedTuple):
    """The number of a step's children by state."""

    open: int = 0
    done: int = 0
    failed: int = 0
