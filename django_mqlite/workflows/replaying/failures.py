"""The failed steps that a replay has passed, and which of them a redrive has to try again."""

import json
from collections.abc import Sequence
from functools import partial

from ...models import Message
from ...utils.blame import EXPECTED, FAULTS, is_expected
from ...utils.error_text import chain_of, last_failure
from ..exceptions import StepFailed, StepOutcome
from ..journal import Journal
from ..store import Row
from .shields import Shields
from .try_blocks import Block


class Failures:
    """`cancellable` is the last failed step, if the workflow has not reacted and may be cancelled.

    A redrive reopens only the last step, so a failed compensation is moved to the end.
    """

    def __init__(self, journal: Journal, shields: Shields) -> None:
        self.cancellable: Row | None = None
        self._journal, self._shields = journal, shields
        self._unanswered: list[tuple[Row, bool]] = []
        """Failed compensations, each with whether it stays owed if another step follows."""
        self._in_cleanups: dict[str, Row] = {}
        """Failed compensations that are owed in any case if the run dies of their error."""
        self._last_versions: list[str] = []
        self._versions_in_handlers: dict[str, set[str]] = {}
        self._expected: set[str] = set()

    @property
    def is_pending(self) -> bool:
        """True if reach() has to be called even for a step that has succeeded."""
        return bool(self.cancellable or self._unanswered or self._last_versions)

    def judge(self, step: Row, rows: Sequence[Row]) -> None:
        """Note whether a failed step is free of faults. `rows` are its children, or the step."""
        if all(self._is_expected(row) for row in rows if row.state == "failed"):
            self._expected.add(step.name)

    def _is_expected(self, row: Row) -> bool:
        error = json.loads(row.value or "{}")
        if row.child is None:
            return EXPECTED in error
        if error.get("reason") not in FAULTS:
            return True
        child = Message.unscoped.using(self._journal.using).filter(pk=row.child)
        errors = self._journal.retrying(child.values_list("errors", flat=True).first)
        return EXPECTED in last_failure(errors)

    def error_of(self, step: Row, outcomes: Sequence[StepOutcome]) -> StepFailed:
        """Return the error to raise. A rejection must not hide an earlier fault."""
        error = StepFailed(step.name, outcomes)
        earlier = self._shields.errors()
        error.is_expected = step.name in self._expected and all(map(is_expected, earlier))
        return error

    def add(self, step: Row) -> None:
        """Track a step that raises StepFailed, according to the blocks that enclose it."""
        shields = self._shields
        self.cancellable = None if shields.cover(step.kind) else step
        if shields.is_compensating():
            self._unanswered.append((step, shields.is_irreplaceable()))
        if shields.is_in_cleanup():
            self._in_cleanups[step.name] = step

    def reach(self, name: str, kind: str) -> None:
        """Track the next step. Outside a `finally` block, it is a reaction to earlier failures."""
        is_version = kind == "version"
        self._last_versions = [*self._last_versions, name] if is_version else []
        may_react = self.cancellable or self._unanswered or (is_version and self._in_cleanups)
        if not may_react or Block.FINALLY in (blocks := self._shields.blocks()):
            return
        if next((block for block in blocks if block != Block.GUARDED), None) == Block.CANCELLED:
            # A compensation is never cancelled, so this block undoes a fallback, for example.
            for step, _ in self._unanswered:
                self._in_cleanups.pop(step.name, None)
        self.cancellable = None
        self._unanswered = [(step, kept) for step, kept in self._unanswered if kept]
        if is_version:
            self._versions_in_handlers[name] = self._shields.handled_steps()

    def prepare_redrive(self, error: BaseException, *, last: int) -> None:
        """Store what a redrive needs to know about the error. `last` is the highest ordinal."""
        names = [cause.step for cause in chain_of(error) if isinstance(cause, StepFailed)]
        owed = {step.name: step for step, _ in self._unanswered if step.name in names}
        if names and names[0] in self._in_cleanups:
            owed[names[0]] = self._in_cleanups[names[0]]
        if owed:
            self._journal.update(owes_compensation=True, begun=tuple(owed), ordinal=last + 1)
            for step in owed.values():
                self._journal.save(step._replace(ordinal=last + 1))
        skipped = [name for name, steps in self._versions_in_handlers.items() if steps & {*owed}]
        if names and (skipped or self._last_versions) and self._journal.is_last_attempt(error):
            self._retire([*skipped, *self._last_versions])

    def _retire(self, versions: list[str]) -> None:
        """Retire the versions that a replay does not reach once the failed step has succeeded."""
        journal = self._journal
        for name in versions:
            if version := journal.retrying(partial(journal.steps.find, journal.run, name)):
                journal.save(version._replace(state="done"))
