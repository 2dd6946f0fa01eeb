"""Decide whether the workflow is in a block that a cancellation must not interrupt."""

import inspect
import sys
from collections.abc import Iterator
from types import CodeType, FrameType

from ...utils.error_text import chain_of
from ..exceptions import Cancelled, StepFailed, WaitTimeout
from .try_blocks import CLEANUP, Block, enclosing_blocks

WORK = ("step", "gather")
"""The kinds of steps that run the project's code."""

OUTCOMES = (Cancelled, StepFailed, WaitTimeout)


class Shields:
    """The blocks around the current step. `depth` counts the open blocks of `flow.shield()`."""

    def __init__(self, caller: CodeType) -> None:
        """Take the code of the function that calls the workflow."""
        self.depth = 0
        self._caller = caller
        self._outer_error = sys.exception()  # drain() may be called in an `except` block

    def _frames(self) -> Iterator[FrameType]:
        """Yield the running functions of the workflow, from the inside out.

        A workflow can declare its cleanup with `flow.shield()`, but a plain `finally` block must be
        safe too. Entering one calls nothing, so only the frames' line numbers reveal it.
        """
        frame = inspect.currentframe()
        while frame is not None and frame.f_code is not self._caller:
            if not str(frame.f_globals.get("__name__")).startswith("django_mqlite.workflows."):
                yield frame
            frame = frame.f_back

    def cover(self, kind: str) -> bool:
        """Return whether a step of this kind is shielded here.

        After a failure or a timeout, a workflow may carry on in its `except` block, for example to
        wait for another approver. Only a cleanup therefore shields its waits as well.
        """
        blocks = self.blocks()
        if self.depth or CLEANUP.intersection(blocks):
            return True
        if kind in WORK:
            return self.handles(OUTCOMES)
        return Block.RETURNING in blocks and self.handles(Cancelled)

    def blocks(self) -> list[Block]:
        """Return the blocks around the step, from the inside out."""
        return list(enclosing_blocks(self._frames()))

    def handles(self, classes: type | tuple[type, ...]) -> bool:
        """Return whether the workflow is handling an error of one of these classes."""
        return any(isinstance(error, classes) for error in self.errors())

    def is_compensating(self) -> bool:
        """Return whether the workflow is winding down, as opposed to trying an alternative."""
        return self.handles(Cancelled) or any(block != Block.GUARDED for block in self.blocks())

    def is_irreplaceable(self) -> bool:
        """Return whether a failure here would end the cleanup after an error unfinished."""
        return self.handles(BaseException) and bool(CLEANUP.intersection(self.blocks()[:1]))

    def is_in_cleanup(self) -> bool:
        """Return whether the workflow is certainly winding down."""
        return self.handles(Cancelled) or bool(CLEANUP.intersection(self.blocks()))

    def handled_steps(self) -> set[str]:
        """Return the names of the steps whose errors the workflow is handling."""
        return {error.step for error in self.errors() if isinstance(error, OUTCOMES)}

    def own_error(self) -> BaseException | None:
        """Return the error that the workflow is handling, unless a step has raised it."""
        return None if self.handles(OUTCOMES) else next(iter(self.errors()), None)

    def errors(self) -> list[BaseException]:
        return list(chain_of(sys.exception(), until=self._outer_error))
