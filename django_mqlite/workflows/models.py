"""The model of the table of steps, for dumpdata, flush and queries. The store writes its rows."""

from typing import Any

from django.db import models

from ..fields import EpochMillisecondsField, IndexedQuerySet
from ..queue.selection.documents import Condition
from .loaddata import RunLoad
from .store import postgresql, sqlite


class HasField(Condition):
    """HasField(key, text): the step's `value` has this string, `true` or `false` under the key."""

    sqlite = sqlite.has_field("$0", "$1", "$2")
    postgresql = postgresql.has_field("$0", "$1", "$2")

    def __init__(self, key: str, text: str) -> None:
        super().__init__("value", models.Value(key), models.Value(text))


class Step(models.Model):
    """A step of a run at position 0, or one of the step's children."""

    pk = models.CompositePrimaryKey("run", "name", "position")
    run = models.BigIntegerField()
    name = models.TextField()
    position = models.BigIntegerField(default=0)
    kind = models.TextField()
    state = models.TextField()
    ordinal = models.BigIntegerField(default=0)
    child = models.BigIntegerField(null=True)
    unseen = models.BooleanField(default=False)
    redriven = models.BooleanField(default=False)
    started_at = EpochMillisecondsField()
    due = EpochMillisecondsField()
    finished_at = EpochMillisecondsField()
    value = models.TextField(null=True)

    objects = models.Manager.from_queryset(IndexedQuerySet)()

    class Meta:
        db_table = "mqlite_steps"
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.name} of #{self.run}"

    def _save_table(self, raw: bool, *args: Any) -> Any:
        """Pass a fixture's step to its load. It could overwrite the step of an unrelated run."""
        _cls, _force_insert, _force_update, using, *_ = args
        if raw and (load := RunLoad.current(using)):
            load.add_step(self)
            return False
        return super()._save_table(raw, *args)  # type: ignore[misc]
