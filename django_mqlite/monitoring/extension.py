"""The hook through which workers report to monitoring."""

from typing import TYPE_CHECKING

from ..extensions.base import Extension
from ..utils.first_use import LazyModule

if TYPE_CHECKING:
    from . import observer
else:
    observer = LazyModule("django_mqlite.monitoring.observer")


class MonitoringExtension(Extension):
    label = "mqlite_monitoring"

    def observer(self, using: str) -> "observer.WorkerMonitor":
        return observer.WorkerMonitor(using)
