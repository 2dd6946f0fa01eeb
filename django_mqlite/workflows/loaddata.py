"""Keep each run with its own steps when `loaddata` loads only one of the two tables.

A step names its run and its child by id, and another database gives the same ids to other messages.
Steps may precede their runs in a fixture, so they are stored at the end of the load.
"""

from collections import defaultdict
from typing import TYPE_CHECKING, Any

from django.apps import apps
from django.db import connections
from django.db.models import Exists, Max, OuterRef, QuerySet

from .. import timing
from ..message.task_properties import REPLY_TO, workflow_role
from ..models import Message
from ..queue.upkeep.loaddata import Load, has_table, reserve_ids
from ..types import State
from ..utils.foreign_code import get_logger

if TYPE_CHECKING:
    from .models import Step

logger = get_logger("django_mqlite.tasks")

MARK, LOADED = "imported_from", "loaddata"
"""The property, and its value, of a run that lacks its steps. Workers refuse to replay it."""

DELETED = {"state": "failed", "value": '{"reason": "Deleted"}', "unseen": True}
"""The values that the triggers give to the row of an unfinished child that is deleted."""


class RunLoad(Load):
    """The runs and the steps of one `loaddata`."""

    table = "mqlite_steps"

    def __init__(self, using: str) -> None:
        super().__init__(using)
        self._messages: QuerySet[Message] = QuerySet(Message, using=using)
        self._steps = _steps(using)
        self._loaded_steps: defaultdict[int, list[Step]] = defaultdict(list)
        self._loaded_ids: set[int] = set()
        self._begun_runs: list[int] = []

    def add_step(self, step: Step) -> None:
        """Keep the step for the end of the load."""
        self._loaded_steps[step.run].append(step)

    def add_message(self, message: Message) -> None:
        """Track a message before it is saved; detach the steps of another one with its id."""
        self._loaded_ids.add(message.pk)
        if _is_begun_run(message):
            self._begun_runs.append(message.pk)
        stored = self._messages.filter(pk=message.pk).values_list("message_id", "enqueued_at")
        if stored.first() != (message.message_id, message.enqueued_at):
            self._steps.filter(run=message.pk).delete()
            self._steps.filter(child=message.pk, state="open").update(**DELETED)
            self._steps.filter(child=message.pk).update(child=None)

    def finish(self) -> None:
        """Store the steps that have their run, or mark the runs if there are no steps at all."""
        skipped = 0
        for run, steps in self._loaded_steps.items():
            if run in self._loaded_ids or self._unmark(run):
                self._store(steps)
            else:
                skipped += 1
        if skipped:
            logger.warning(
                "skipped the steps of %d workflow runs, because the fixtures lack the runs", skipped
            )
        if not self._loaded_steps and (marked := sum(map(self._mark, self._begun_runs))):
            logger.warning(
                "%d workflow runs were loaded without their steps and cannot continue: load a dump "
                "of mqlite_workflows too, or enqueue new runs",
                marked,
            )

    def _store(self, steps: list[Step]) -> None:
        # A deleted child may have had a higher id than any message in the fixtures.
        reserve_ids(self.using, max(step.child or 0 for step in steps))
        for step in steps:
            if step.child is not None:
                self._check_child(step, step.child)
            step.save(using=self.using)

    def _check_child(self, step: Step, id: int) -> None:
        """Count a missing child as deleted, and detach another message that has its id."""
        child = self._messages.filter(pk=id).values_list("reply_to").first()
        if child != (f"{REPLY_TO}{step.run}",):
            step.child = None if child else id
            if step.state == "open":
                vars(step).update(DELETED)

    def _mark(self, id: int) -> bool:
        """Mark a run unless it has steps. Wake it, because nothing else may end its wait."""
        run = self._messages.filter(pk=id)
        waiting = run.filter(state__in=(State.DEFERRED, State.SCHEDULED))
        waiting.update(state=State.ACTIVE, visible_at=timing.now_ms())
        if self._steps.filter(run=id).exists():
            return False
        return bool(run.update(properties={MARK: LOADED} | self._properties(id)))

    def _unmark(self, id: int) -> bool:
        """Remove the mark of an earlier load; return False if the run has none."""
        properties = self._properties(id)
        if properties.pop(MARK, None) != LOADED:
            return False
        return bool(self._messages.filter(pk=id).update(properties=properties))

    def _properties(self, id: int) -> dict[str, Any]:
        properties = self._messages.filter(pk=id).values_list("properties", flat=True).first()
        return properties if isinstance(properties, dict) else {}


def _steps(using: str) -> QuerySet[Step]:
    return QuerySet(apps.get_model("mqlite_workflows", "Step"), using=using)


def _is_begun_run(message: Message) -> bool:
    """Return whether the message is a batch, or a run that has been delivered."""
    role = workflow_role(message.properties)
    counts = message.delivery_count, message.interruptions, message.uncounted_retries
    return role == "batch" or (role == "run" and (any(counts) or message.errors is not None))


def load_message(*, instance: Message, raw: bool, using: str, **_: Any) -> None:
    """Pass a fixture's message to its load. A receiver of pre_save."""
    if raw and instance.pk is not None and (load := RunLoad.current(using)):
        load.add_message(instance)


def delete_orphans(using: str, plan: Any = (), **_: Any) -> None:
    """Delete the steps that an earlier release loaded without runs.

    Only an upgrade reads all steps. Otherwise, only those count that a new run could inherit.
    """
    if connections[using].vendor == "postgresql" and has_table(using, RunLoad.table):
        run: QuerySet[Message] = QuerySet(Message).filter(pk=OuterRef("run"))
        orphans = _steps(using).filter(~Exists(run))
        if not any("mqlite" in migration.app_label for migration, _backwards in plan):
            newest = QuerySet(Message, using=using).aggregate(id=Max("pk"))["id"]
            orphans = orphans.filter(run__gt=newest or 0)
        orphans.delete()
