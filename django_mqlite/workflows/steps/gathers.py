"""Record a gather with its children, end it when they have ended, and check it in a replay."""

import json
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from hashlib import blake2b

from ...conf import get_settings
from ...message.former_names import original_path
from ...models import DeadLetter
from ...operations.bulk import Operation, apply_to_ids
from ...task_backend import Call
from ...task_backend.values import Conversion, Encoder
from ...transactions import write_transaction
from ..exceptions import InDoubt, StepFailed, WorkflowError
from ..journal import Journal
from ..recovery.cancellation import cancel_failed_runs, stop_children
from ..recovery.doubts import mark_children
from ..store import BATCH, Row
from ..values import outcome_of
from .children import Children

MAX_COMPARED = 1_000
"""Maximum calls of a gather whose order is checked, because each replay encodes them."""


def record_gather(journal: Journal, step: Row, children: Children) -> Row:
    """Store a new step together with its children."""

    def write() -> Row:
        if not children:
            return journal.record(step._replace(state="done", finished_at=step.started_at))
        with write_transaction(journal.using) as (_, now):
            children.store(journal.using, journal.message, step.name, now=now)
            return journal.record(step)

    recorded = journal.retrying(write, partial(journal.find_recorded, step.name))
    children.announce()
    return recorded


def join(journal: Journal, step: Row) -> Row:
    """End an open gather if all its children have ended; return it.

    The step stays open if a child is in doubt, which raises InDoubt, or if a child workflow has to
    be resumed first, which raises StepFailed.
    """
    return journal.retrying(partial(_join, journal, step), partial(journal.find_changed, step))


def has_open_children(journal: Journal, step: Row) -> bool:
    """Apply a request to cancel to the children; return whether some of them have not ended."""
    if journal.is_cancelled():
        stop_children(journal.using, journal.run)
        if step.name != BATCH and not journal.state.is_shielded:
            failed = _failed_children(journal, step.name).items()
            runs = [id for id, row in failed if outcome_of(row).error_class == "StepFailed"]
            cancel_failed_runs(journal.using, journal.run, runs)
    return journal.steps.counts(journal.run, step.name).open > 0


def _join(journal: Journal, step: Row) -> Row:
    steps, is_batch = journal.steps, step.name == BATCH
    if step.redriven:
        _redrive_children(journal, step)
    if has_open_children(journal, step):
        return step
    with write_transaction(journal.using) as (_, now):
        journal.lock_and_reset(now)
        steps.lock(journal.run, step.name)
        counts = steps.counts(journal.run, step.name)
        if counts.open:  # a child was redriven
            return step
        failed = _failed_children(journal, step.name) if counts.failed and not is_batch else {}
        doubtful = list(failed.values()) if journal.state.compensates else []
        halfway, in_doubt = mark_children(journal.using, journal.run, doubtful)
        if not (halfway or in_doubt):
            state = "failed" if failed else "done"
            if (failed or is_batch) and not journal.state.is_shielded and journal.is_cancelled():
                state = "cancelled"
                journal.end_request(now)
            steps.end(journal.run, step.name, state, now=now)
            return step._replace(state=state, finished_at=now)
    if in_doubt:
        raise InDoubt(step.name, in_doubt)
    journal.update(owes_compensation=True)
    error = StepFailed(step.name, [outcome_of(failed[halfway[0]])])
    error.description += ", a workflow that stopped halfway: resume that one, or retry this run"
    raise error


def _failed_children(journal: Journal, name: str) -> dict[int, Row]:
    return {row.child or 0: row for row in journal.children(name) if row.state == "failed"}


def _redrive_children(journal: Journal, step: Row) -> None:
    using, steps = journal.using, journal.steps

    def redrive(connection: object, ids: Sequence[int], now: int) -> int:
        steps.lock_messages([journal.run, *ids])
        DeadLetter.unscoped.db_manager(using).redrive(ids, force=True)
        steps.sync_redriven(ids)
        stop_children(using, journal.run)
        journal.lock_and_reset(now)
        return len(ids)

    apply_to_ids(using, Operation(change=redrive), _failed_children(journal, step.name))
    journal.reopen(step)


def digests_of(calls: Sequence[Call]) -> str | None:
    """Return the value of a gather: a list that identifies its tasks, and one for its calls."""
    if len(calls) < 2:
        return None
    first = [[original_path(c.task.module_path), c.args, c.kwargs] for c in calls[:MAX_COMPARED]]
    return json.dumps([[_digest(path) for path, *_ in first], list(map(_digest, first))])


def _digest(value: object) -> str | None:
    with suppress(TypeError, ValueError):  # a replay does not store its calls
        encoder = Encoder(Conversion(typed=True), "the call")
        encoder.check_size(value, get_settings().max_body_bytes)
        plain = encoder.plain(value)
        return blake2b(json.dumps(plain, sort_keys=True).encode(), digest_size=6).hexdigest()
    return None


def check_same_calls(step: Row, children: Sequence[Row], calls: Sequence[Call]) -> None:
    """Raise WorkflowError if the recorded outcomes would be matched to other calls.

    A call may change in place, as the function of a step may.
    """
    count = sum(row.position == index for index, row in enumerate(children, 1))  # no siblings
    has_outcomes = any(row.value not in (None, "null") for row in children)
    if len(calls) < count and not (calls and has_outcomes and step.state == "done"):
        return  # a list of the work that is left shrinks by itself
    if len(calls) != count:
        problem = f"has {len(calls):,} calls, but was recorded with {count:,}"
    elif step.value and _has_moved(
        step.value, digests_of(calls) or step.value, any_order=not has_outcomes
    ):
        problem = "has its calls in another order than the recorded one"
    else:
        return
    raise WorkflowError(
        f"Step {step.name!r} {problem}: compute the list in a step, or keep the old one for this "
        "run with flow.version()."
    )


def _has_moved(recorded: str, current: str, *, any_order: bool) -> bool:
    for before, after in zip(json.loads(recorded), json.loads(current), strict=True):
        if any_order and set(before) == set(after):
            continue
        known = set(before) - {None}
        if any(new != old and new in known for old, new in zip(before, after, strict=False)):
            return True
    return False
