"""Decide whether the workflow is in a block that a cancellation must not interrupt."""

import inspect
import sys
from collections.abc import Iterator
from types import CodeType, FrameType

from .exceptions import Cancelled, StepFailed, WaitTimeout
from .source import Block, enclosing_blocks

WORK = ("step", "gather")
"""The kinds of steps that run the project's code."""


class Shields:
    """The blocks around the current step. `depth` counts the open blocks of `flow.shield()`."""

    def __init__(self, caller: CodeType) -> None:
        """Take the code of the function that calls the workflow."""
        self.depth = 0
        self._caller = caller
        self._outer_error = sys.exception()  # drain() may be called in an `except` block

    def frames(self) -> Iterator[FrameType]:
        """Yield the running functions of the workflow, from the inside out."""
        frame = inspect.currentframe()
        while frame is not None and frame.f_code is not self._caller:
            if frame.f_globals.get("__package__") != __package__:
                yield frame
            frame = frame.f_back

    def cover(self, kind: str) -> bool:
        """Return whether a step of this kind is shielded here.

        After a failure or a timeout, a workflow may carry on in its `except` block, for example to
        wait for another approver. Only a cleanup therefore shields its waits as well.
        """
        errors = (Cancelled, StepFailed, WaitTimeout) if kind in WORK else Cancelled
        is_handling = any(isinstance(error, errors) for error in self._errors())
        return self.depth > 0 or is_handling or Block.CLEANUP in enclosing_blocks(self.frames())

    def is_compensating(self) -> bool:
        """Return whether the workflow is handling Cancelled, or another error in a cleanup."""
        errors = self._errors()
        is_cancelled = any(isinstance(error, Cancelled) for error in errors)
        return is_cancelled or (bool(errors) and Block.CLEANUP in enclosing_blocks(self.frames()))

    def is_directly_in_cleanup(self) -> bool:
        """Return whether a failure here leaves the cleanup, so that nothing replaces the step."""
        return next(enclosing_blocks(self.frames()), None) is Block.CLEANUP

    def own_error(self) -> BaseException | None:
        """Return the error that a cleanup is handling, unless a step has raised it."""
        errors = self._errors()
        if not errors or any(isinstance(e, Cancelled | StepFailed | WaitTimeout) for e in errors):
            return None
        return errors[0] if Block.CLEANUP in enclosing_blocks(self.frames()) else None

    def _errors(self) -> list[BaseException]:
        return list(chain_of(sys.exception(), until=self._outer_error))


def chain_of(error: BaseException | None, until: object = None) -> Iterator[BaseException]:
    """Yield the error, and then those that were being handled when it was raised."""
    seen = {id(until)}
    while error is not None and id(error) not in seen:
        yield error
        seen.add(id(error))
        error = error.__context__
