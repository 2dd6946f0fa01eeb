"""Put the edited copy of a failed child in its place in the run or the batch."""

from django.db import connections

from ...models import Message
from ..display.retry_advice import retry_advice
from ..models import Step
from ..runs import blocking_own_run
from ..store import BATCH, steps_of
from .redrives import reopen_members


def replace_child(using: str, id: int, copy: Message, *, has_moved_on: bool) -> None:
    """Give the row of a child to its copy, for which an open step then waits.

    A batch also counts a late outcome, but a workflow may have compensated for the failure.
    """
    steps, row = steps_of(connections[using]), Step.objects.using(using).filter(child=id)
    step = (parent := steps.parent(id)) and steps.find(*parent[:2])
    if has_moved_on and not (step and step.name == BATCH):
        problem = f"#{id} was not edited: its run does not wait for it."
        raise ValueError(" ".join([problem, *retry_advice(using, [id])]))
    if step and step.state == "open":
        row.update(state="open", value=None, finished_at=None)
    row.update(child=copy.pk)
    reopen_members(using, {copy.pk: copy.pk})
    if blocking_own_run(using, [copy]):
        raise ValueError(f"#{id} was not edited: it would wait behind its own run in its group.")
