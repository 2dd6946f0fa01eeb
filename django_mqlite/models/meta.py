"""The table of keys and values, and its proxies for schedules and tasks."""

from typing import ClassVar

from django.db import models
from django.utils.translation import gettext_lazy as _

from ..fields import EpochMillisecondsField
from ..managers import ScheduleManager


class MetaEntry(models.Model):
    """Facts about the schema, the live workers and the reaper, by key."""

    key = models.TextField(primary_key=True)
    value = models.TextField()
    updated_at = EpochMillisecondsField()

    class Meta:
        db_table = "mqlite_meta"
        default_permissions = ()

    def __str__(self) -> str:
        return self.key


class Schedule(MetaEntry):
    """The record of a recurring schedule: a proxy of MetaEntry with its own admin."""

    objects: ClassVar[ScheduleManager[Schedule]] = ScheduleManager()  # type: ignore[assignment]
    unscoped: ClassVar[ScheduleManager[Schedule]] = ScheduleManager(is_scoped=False)  # type: ignore[assignment]
    """The schedules of all tenants by their stored names, for the package's own code."""

    class Meta:
        proxy = True
        verbose_name = _("recurring schedule")
        verbose_name_plural = _("recurring schedules")
        default_permissions = ()
        permissions = [
            ("view_schedule", "Can view schedules"),
            ("add_schedule", "Can add schedules"),
            ("change_schedule", "Can change schedules"),
            ("delete_schedule", "Can delete schedules"),
            ("pause_schedule", "Can pause and resume schedules"),
            ("run_schedule", "Can run schedules now"),
        ]

    def __str__(self) -> str:
        return self.key.rpartition(":")[2]


class _TaskRows(models.Manager["Task"]):
    def get_queryset(self) -> models.QuerySet[Task]:
        """Exclude the other rows of the table, such as those of the workers."""
        return super().get_queryset().filter(key__startswith="task:")


class Task(MetaEntry):
    """A task function in the admin: a proxy of MetaEntry, whose rows count its runs by queue.

    A key is "task:", the function's path, and in a stored row a space and the queue.
    """

    objects: ClassVar[_TaskRows] = _TaskRows()

    class Meta:
        proxy = True
        verbose_name = _("task")
        verbose_name_plural = _("tasks")
        default_permissions = ()
        permissions = [
            ("view_task", "Can view statistics"),
            ("run_task", "Can run tasks with any arguments"),
        ]

    def __str__(self) -> str:
        return self.key.removeprefix("task:")
