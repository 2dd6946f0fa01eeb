"""The exceptions of a workflow. If one is not caught, the run becomes a dead letter at once."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from ..exceptions import MqliteError, Reject
from ..utils.blame import JudgedError
from ..utils.error_text import storable


class StepOutcome(NamedTuple):
    """The return value of a step or a child, or the text of the `error` that ended it.

    `id` is the sequence number of a child's message, and None for a step.
    """

    id: int | None
    value: Any = None
    error: str | None = None
    error_class: str | None = None

    @property
    def succeeded(self) -> bool:
        """True if the step or the child has returned a value."""
        return self.error is None


class _RunError(Reject):
    def __str__(self) -> str:
        return self.description  # the reason would repeat the name of the class


class StepFailed(_RunError, JudgedError):
    """The step has used up its attempts, or a child has failed. `outcomes` has one per call."""

    def __init__(self, step: str, outcomes: Sequence[StepOutcome]) -> None:
        self.step = step
        self.outcomes = list(outcomes)
        self.facts = {"step": storable(step)}
        failures = [outcome for outcome in outcomes if not outcome.succeeded]
        share = f" in {len(failures)} of {len(outcomes)} calls" if len(outcomes) > 1 else ""
        first, error = failures[0].id, str(failures[0].error)
        if first is not None:  # only the child's own page can mask the text of its error
            name = error.partition(": ")[0]  # a class, or a reason, which may be a sentence
            error = f"{name if name.isidentifier() else 'Reject'} in #{first}"
        super().__init__("StepFailed", f"step {step!r} failed{share}: {error}")


class WaitTimeout(_RunError):
    """The event did not arrive before the deadline."""

    def __init__(self, step: str) -> None:
        self.step = step
        super().__init__("WaitTimeout", f"the event {step!r} did not arrive in time")


class Cancelled(_RunError):
    """The run was cancelled. Later steps still run, so the workflow can compensate.

    At a gather that had started, `outcomes` has one per call, so it shows which have succeeded.
    """

    def __init__(self, step: str, outcomes: Sequence[StepOutcome] = ()) -> None:
        self.step = step
        self.outcomes = list(outcomes)
        text = f"the run was cancelled at step {step!r}"
        super().__init__("Cancelled", "the batch was cancelled" if step == ":batch" else text)


class WorkflowError(_RunError):
    """The workflow misused the API, and cannot catch this error. Fix it, then redrive the run."""

    def __init__(self, description: str) -> None:
        super().__init__("WorkflowError", description)


class InDoubt(_RunError):
    """A step or a child was interrupted, and may have had its effect. It cannot be caught."""

    def __init__(self, step: str, children: Sequence[int] = ()) -> None:
        others = f" and {len(children) - 1:,} more" if len(children) > 1 else ""
        where = f" in #{children[0]}{others}" if children else ""
        super().__init__(
            "InDoubt",
            f"step {step!r} was interrupted{where}, and may have had its effect: resume the run "
            "as done, as failed, or to retry. If the workflow has nothing to undo, give it "
            "compensates=False",
        )


class UnknownVersion(MqliteError):
    """The run has recorded a version that this code does not follow, so it is postponed."""

    def __init__(self, name: str, number: int, problem: str = "does not call it") -> None:
        self.name, self.number = name, number
        super().__init__(
            f"The run has recorded flow.version({name!r}, {number}), but this code {problem}."
        )
