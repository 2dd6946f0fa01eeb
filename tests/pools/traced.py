"""Work of each kind that notes its trace in Sentry."""

import sentry_sdk

from django_mqlite import task
from django_mqlite.workflows import workflow
from tests.celery.workers import project as celery


def note_trace(kind):
    with sentry_sdk.start_span(name=kind):
        celery.note(f"{kind} {sentry_sdk.get_traceparent()}")


@task(takes_context=True, max_attempts=2)
def retried(context):
    note_trace("task")
    if context.attempt == 1:
        raise ConnectionError


@task
async def coroutine():
    note_trace("async")


@workflow
def flow(run):
    note_trace("workflow")


@celery.task
def traced_in_celery(kind):
    note_trace(kind)
