"""Sentry and django-structlog, set up as their manuals describe."""

import sentry_sdk
import structlog
from celery import chord
from django.db import connection
from django_structlog.celery.steps import DjangoStructLogInitStep
from sentry_sdk.integrations.celery import CeleryIntegration
from sentry_sdk.integrations.django import DjangoIntegration
from sentry_sdk.transport import Transport

from .celery import app
from .events import record


class FileTransport(Transport):
    def capture_envelope(self, envelope):
        for item in envelope.items:
            record(f"sentry {item.type}", payload=item.payload.json)


sentry_sdk.init(
    transport=FileTransport(),
    release="1",
    traces_sample_rate=1.0,
    auto_enabling_integrations=False,
    integrations=[CeleryIntegration(monitor_beat_tasks=True), DjangoIntegration()],
)
app.steps["worker"].add(DjangoStructLogInitStep)


def record_context(key):
    schema = None
    if connection.vendor == "postgresql":
        with connection.cursor() as cursor:
            cursor.execute("SELECT current_schema()")
            (schema,) = cursor.fetchone()
    request_id = structlog.contextvars.get_contextvars().get("request_id")
    record(key, schema=schema, request_id=request_id, trace=sentry_sdk.get_traceparent()[:32])


@app.task(bind=True)
def context(self, key, retries=0):
    if self.request.retries < retries:
        raise self.retry(countdown=0)
    record_context(key)


@app.task
def context_of_error(request, error, traceback, key):
    record_context(key)


def canvas(name, key):
    """Return a signature whose last task records its context under the key."""
    good, bad = app.signature("proj.tasks.add", (1, 2)), app.signature("proj.tasks.fail")
    last, unused = context.si(key), context.si("unused")
    return {
        "task": lambda: last,
        "retry": lambda: context.si(key, retries=1),
        "chain": lambda: good | last,
        "errback": lambda: bad.on_error(context_of_error.s(key)),
        "chord": lambda: chord([good, good.clone()], last),
        "chord-errback": lambda: chord([good, bad], unused.on_error(context_of_error.s(key))),
        "chord-errback-task": lambda: chord([good, bad], unused.on_error(last)),
    }[name]()
