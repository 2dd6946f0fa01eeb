"""The orders that a worker's main process sends to a child, and the child's reports.

A delivery is identified by its lock token. Must not import models.
"""

import math
import struct
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any, NamedTuple

from ...utils.error_text import ErrorDetails
from ...utils.tracebacks import Place
from ..options import WorkerOptions

if TYPE_CHECKING:
    from ...message.attempt_logs import Line
    from ...queue.delivery.settle import MemberResult
    from ...queue.delivery.state import ClaimState, Summary

Token = str | None

type Positions = Mapping[Token, list[dict[str, Any]] | None]

NUMBER = struct.Struct("i")
"""A pid or an exit code, on the sockets that carry nothing else."""

# Orders


class Setup(NamedTuple):
    """The first order. A replacement has the `child_index` of its predecessor."""

    options: WorkerOptions
    child_index: int
    mark: str
    start_log_level: int


class Start(NamedTuple):
    """Run a claimed message, whose instance has the attributes in `message`.

    After the monotonic time `start_by`, the main process may take the message back unless it has
    read Started. The child checks the time after it has sent that report, and asks with Late if the
    time has passed, so only one of them has the message.
    """

    message: dict[str, Any]
    claim: ClaimState
    clock_offset_ms: int
    start_by: float
    members: Sequence[tuple[dict[str, Any], str | None]] = ()
    """The attributes and the lock token of each member of a list."""


class MayStart(NamedTuple):
    """The answer to Late: the end of the renewed lease, or None if the message was taken back."""

    token: Token
    locked_until: datetime | None


class EndLease(NamedTuple):
    token: Token
    discarded: bool


class Written(NamedTuple):
    """The answer to a Commit, or to an Ended that `wants_answer`."""

    token: Token
    is_committed: bool
    state: str
    finished_at: datetime | None
    dead_letter: tuple[str | None, str] | None = None
    """The child sends the signal, because receivers expect the exception, and only it has that."""
    members: Sequence[MemberResult] = ()


class Exit(NamedTuple):
    """Exit after the healthy handlers have ended. No Start follows."""


class Stop(NamedTuple):
    """Start the shutdown timeout, which must end at the same moment in all children.

    The order is repeated if Celery's cold shutdown sets a `deadline`.
    """

    requested_at: float = math.inf
    deadline: float = math.inf


# Reports


class Ready(NamedTuple):
    """The child accepts messages."""


class Started(NamedTuple):
    """The child is about to run the message. If it dies before this report, no attempt is
    counted."""

    token: Token


class Late(NamedTuple):
    """The child has missed `start_by`, and asks whether the message is still its own."""

    token: Token


class Deadline(NamedTuple):
    """A delivery's new deadline, so that the main process can kill a child that misses it.

    The child cannot enforce the timeout itself while a handler holds the GIL.
    """

    token: Token
    deadline: int | None
    timeout_ms: int | None


class TimedOut(NamedTuple):
    """The stack of a delivery at its deadline. The report is repeated if the code `overruns`."""

    token: Token
    stack: Sequence[Place] | None
    overruns: bool


class Logged(NamedTuple):
    """New lines of a delivery's log. They are sent at once, so that they outlive a crash."""

    token: Token
    lines: Sequence[Line]
    keeps_log: bool


class Commit(NamedTuple):
    """A completion for the next batch, whose handler waits for the answer."""

    token: Token
    outcome: bytes


class Ended(NamedTuple):
    """The end of a delivery. It has no `outcome` if the child has settled it.

    The outcome is pickled separately, so that one that cannot be read fails only its own delivery.
    """

    token: Token
    outcome: bytes | None
    details: ErrorDetails | None
    is_requested: bool
    ended_ms: int | None
    state: str
    summary: Summary
    wants_answer: bool


class SignalsSent(NamedTuple):
    """The receivers that follow the answer to an Ended have returned."""

    token: Token


class Heartbeat(NamedTuple):
    """Proof that no handler holds the GIL, with the stacks of the slow ones."""

    stacks: dict[str, list[str]]


class PastGrace(NamedTuple):
    """Code has outlasted its grace period, and its interruption may leave a lock held."""


class Retiring(NamedTuple):
    """The child has reached its memory limit, has received TERM, or is stuck or out of files."""

    is_stuck: bool


class Leaving(NamedTuple):
    """The child exits on purpose, so the handlers that are still running have not crashed."""

    positions: Positions = frozendict()
    """The positions of their loops, which may be newer than the stored ones."""
