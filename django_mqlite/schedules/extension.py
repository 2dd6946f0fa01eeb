"""The hook through which a reaper dispatches schedules."""

from typing import TYPE_CHECKING

from ..extensions.base import Extension, TickDispatcher
from ..utils.first_use import LazyModule

if TYPE_CHECKING:
    from . import dispatcher
else:
    dispatcher = LazyModule("django_mqlite.schedules.dispatcher")


class SchedulesExtension(Extension):
    label = "mqlite_schedules"

    def dispatcher(self, using: str) -> TickDispatcher:
        return dispatcher.Dispatcher.of_project(using)
