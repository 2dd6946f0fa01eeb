"""Settings of the workers that run traced.py, sample half of it, and print what they send."""

import os

import sentry_sdk
from sentry_sdk.integrations.celery import CeleryIntegration
from sentry_sdk.transport import Transport

from tests.celery.workers.settings import *  # noqa: F403
from tests.celery.workers.settings import INSTALLED_APPS, app

INSTALLED_APPS = [*INSTALLED_APPS, "django_mqlite.workflows"]
app.conf.imports = ["tests.pools.traced"]
app.conf.beat_schedule = {"beat": {"schedule": 1, "task": "traced_in_celery", "args": ["beat"]}}


class Printer(Transport):
    def capture_envelope(self, envelope):
        if trace := envelope.headers.get("trace"):
            os.write(1, f"sent {trace['trace_id']}\n".encode())


sentry_sdk.init(
    dsn="http://key@localhost/1",
    transport=Printer,
    traces_sample_rate=0.5,
    integrations=[CeleryIntegration()],
    auto_enabling_integrations=False,
)
