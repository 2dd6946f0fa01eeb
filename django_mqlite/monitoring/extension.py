"""The hook through which workers report to monitoring."""

from ..extensions.base import Extension
from ..extensions.observer import Observer


class MonitoringExtension(Extension):
    label = "mqlite_monitoring"
    worker_modules = ("django_mqlite.monitoring.observer",)

    def observer(self, using: str) -> Observer:
        from .observer import WorkerMonitor  # noqa: PLC0415 - only workers need it

        return WorkerMonitor(using)
