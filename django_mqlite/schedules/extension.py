"""The hook through which a reaper dispatches schedules."""

from ..extensions.base import Extension, TickDispatcher


class SchedulesExtension(Extension):
    label = "mqlite_schedules"
    worker_modules = ("django_mqlite.schedules.dispatcher",)

    def dispatcher(self, using: str) -> TickDispatcher:
        from .dispatcher import Dispatcher  # noqa: PLC0415 - only workers need it

        return Dispatcher.of_project(using)
