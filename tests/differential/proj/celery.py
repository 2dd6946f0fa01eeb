"""The Celery app, with receivers and bootsteps that record their calls."""

import os
from importlib import import_module

from celery import Celery, bootsteps, signals

from . import settings
from .events import record

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "proj.settings")

if settings.HAS_TENANTS:
    from tenant_schemas_celery.app import CeleryApp as Celery

if settings.ADDED.get("SIGNS"):
    import_module("proj.archive.signing")

app = Celery("proj")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.conf.ONCE = {"backend": "celery_once.backends.Redis", "settings": {"url": settings.REDIS_URL}}
app.autodiscover_tasks()

if settings.MONITORED:
    import_module("proj.monitoring")


def record_signal(signal, sender, **_):
    record(signal.name, sender=str(getattr(sender, "hostname", sender)))


for name in ("worker_ready", "beat_init", *settings.ADDED.get("RECORDED_SIGNALS", ())):
    getattr(signals, name).connect(record_signal)


class Probe(bootsteps.StartStopStep):
    """The usual liveness probe for Kubernetes, which touches a file from the worker's timer."""

    requires = {"celery.worker.components:Timer"}

    def __init__(self, worker, **options):
        record("bootstep", call="init")

    def start(self, worker):
        record("bootstep", call="start")
        self.timer = worker.timer.call_repeatedly(0.2, record, ("alive",), priority=10)

    def stop(self, worker):
        record("bootstep", call="stop")
        self.timer.cancel()


if settings.ADDED.get("HAS_PROBE"):
    app.steps["worker"].add(Probe)
