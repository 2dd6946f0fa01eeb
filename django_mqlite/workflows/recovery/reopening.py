"""Reopen many runs: repeat the failed step of each, unless that would undo a decision."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from functools import cache

from django.db.backends.base.base import BaseDatabaseWrapper

from ...message.task_properties import REPLY_TO
from ...models import Message
from ...operations.bulk import DEAD, Operation
from ...task_backend.eager import resume_when_committed
from ...transactions import write_transaction
from ...types import UNFINISHED, BulkCount
from ..models import Step
from ..runs import is_run
from ..store import CANCEL
from ..validation import checked_name
from .failed_steps import (
    CANCELLED,
    CHILD_DELETED,
    REJECTED,
    FailedStep,
    failed_steps,
    load_calls,
    obstacle_of,
)
from .redrives import MAX_FOLLOWED, Family, has_ended
from .resuming import NotRedriven, lock_runs, repeat_step, would_only_cancel

BATCH = 25
"""Maximum runs in one transaction. Each takes about twenty statements under SQLite's write lock."""

type Verdict = tuple[Message, FailedStep | str]
"""A run, with the step to repeat or else the reason to skip it, as BulkCount names it."""


def reopening(
    using: str, *, step: str | None = None, force: bool = False, selected: Iterable[int] = ()
) -> Operation:
    """Return the operation of reopen(). A caller that bypasses select() passes `selected`."""
    reopener = Reopener(using, None if step is None else checked_name(step), force=force)
    reopener.selected.update(selected)
    return Operation(
        states=DEAD,
        newest_first=True,  # a parent that went first would retry its child workflows in vain
        batch=BATCH,
        check_all=lambda _using, ids: reopener.selected.update(ids),
        check=reopener.check,
        lock=lambda _connection, ids: lock_runs(using, ids),
        change=reopener.change,
    )


class Reopener:
    """The decisions of one reopen(), which depend on all the runs that are `selected`."""

    def __init__(self, using: str, step: str | None, *, force: bool) -> None:
        self.selected = set[int]()
        self._using, self._step, self._force = using, step, force
        self._step_to_repeat = cache(self._query_step_to_repeat)
        self._can_go_on = cache(self._query_can_go_on)

    def check(self, using: str, ids: Sequence[int]) -> BulkCount:
        """Return the runs that would be skipped."""
        skipped = defaultdict(list)
        for run, step in self._verdicts(ids):
            if isinstance(step, str):
                skipped[step].append(run.pk)
            elif reason := self._later_obstacle(run, step):
                skipped[reason].append(run.pk)
        return BulkCount(0, **skipped)

    def change(self, connection: BaseDatabaseWrapper, ids: Sequence[int], now: int) -> BulkCount:
        """Reopen the locked runs, children before their parents."""
        count, skipped = 0, defaultdict(list)
        for run, step in self._verdicts(ids):
            if reason := step if isinstance(step, str) else self._reopen(run, step):
                skipped[reason].append(run.pk)
            else:
                count += 1
        return BulkCount(count, **skipped)

    def _reopen(self, run: Message, step: FailedStep) -> str | None:
        """Reopen the run, or return the reason to skip it."""
        if self._has_ended(step.workflows):
            return "child_ended"
        try:
            with write_transaction(self._using):
                repeat_step(self._using, run.pk, step.name)
        except NotRedriven:
            return "duplicates"
        resume_when_committed(run)
        return None

    def _has_ended(self, children: Iterable[int]) -> bool:
        """Return whether one of the first child workflows would fail its step again at once."""
        return any(has_ended(self._using, id) for id in list(children)[:MAX_FOLLOWED])

    def _later_obstacle(self, run: Message, step: FailedStep) -> str | None:
        """Return the reason for which _reopen() will skip the run when its turn comes."""
        if self._has_ended(id for id in step.workflows if not self._can_go_on(id)):
            return "child_ended"
        if run.unique_key is None:
            return None
        same = Message.unscoped.using(self._using).filter(
            queue=run.queue, unique_key=run.unique_key
        )
        newer = same.filter(state__in=DEAD, pk__gt=run.pk).values_list("pk", flat=True)
        is_taken = same.filter(state__in=UNFINISHED).exists() or any(map(self._can_go_on, newer))
        return "duplicates" if is_taken else None

    def _query_can_go_on(self, id: int) -> bool:
        """Return whether the run will be reopened, provided that any parent is too."""
        verdicts = self._own_verdicts([id]) if id in self.selected else ()
        return any(
            isinstance(step, FailedStep) and not self._later_obstacle(run, step)
            for run, step in verdicts
        )

    def _verdicts(self, ids: Sequence[int]) -> list[Verdict]:
        """Return a verdict for each failed run among the messages, the newest first."""
        family, verdicts = Family(self._using), list[Verdict]()
        for run, step in self._own_verdicts(ids):
            may_be_left = isinstance(step, FailedStep) and not self._force
            is_left = may_be_left and self._is_left_behind(run, family)
            verdicts.append((run, "moved_on" if is_left else step))
        return verdicts

    def _own_verdicts(self, ids: Sequence[int]) -> list[Verdict]:
        """Return the verdicts without regard to the parents of the runs."""
        runs = [m for m in load_calls(self._using, ids) if m.state in DEAD and is_run(m)]
        steps = failed_steps(self._using, runs)
        requests = Step.objects.using(self._using).filter(run__in=steps, name=CANCEL, position=0)
        for id in requests.filter(state="open").values_list("run", flat=True):
            steps[id].obstacles.add(CANCELLED)
        return [
            (run, self._verdict(run, steps.get(run.pk)))
            for run in sorted(runs, key=lambda run: -run.pk)
        ]

    def _verdict(self, run: Message, step: FailedStep | None) -> FailedStep | str:
        if step is None or self._step not in (None, step.name):
            return obstacle_of(run) or "no_failed_step"
        for obstacle in (CHILD_DELETED,) if self._force else (REJECTED, CANCELLED, CHILD_DELETED):
            if obstacle in step.obstacles:
                return obstacle
        if CANCELLED in step.obstacles and would_only_cancel(self._using, run.pk, step.name):
            return CANCELLED
        return step

    def _is_left_behind(self, run: Message, family: Family) -> bool:
        """Return whether the run is a child whose parent would not use its new outcome."""
        if not (run.reply_to or "").startswith(REPLY_TO):
            return False
        parent, name = family.step_of(run.pk) or (0, "")
        if self._can_go_on(parent) and self._step_to_repeat(parent) == name:
            return False
        return bool(family.left_behind([run.pk]))

    def _query_step_to_repeat(self, run: int) -> str | None:
        steps = (step for _, step in self._verdicts([run]) if isinstance(step, FailedStep))
        return next((step.name for step in steps), None)
