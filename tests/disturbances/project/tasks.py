"""The handlers, tasks, workflows and Celery tasks. Each performs a job of actions.py."""

import asyncio
import os

from celery import Celery
from django.tasks import task

from django_mqlite import handler
from django_mqlite.task_backend import task_options
from django_mqlite.workflows import Call, workflow

from . import cleanups
from .actions import perform

app = Celery("project")
app.config_from_object("django.conf:settings", namespace="CELERY")


def follow_up(job, role):
    return [f"{job[0]}, {role}", "nothing"]


def handle(message):
    perform(message.data)


for queue in ("default", "held", "neighbor", "frozen", "ordered", "groups"):
    handler(queue)(handle)
for queue in ("default-atomic", "held-atomic", "neighbor-atomic"):
    handler(queue, atomic=True)(handle)


@handler("default-async")
async def handle_async(message):
    await asyncio.to_thread(perform, message.data)


@task
@task_options(max_attempts=1)
def plain(job):
    return perform(job)


@task
@task_options(max_attempts=1, timeout=float(os.environ.get("MQLITE_TEST_TASK_TIMEOUT", "1")))
def timed(job):
    return perform(job)


@task(takes_context=True)
def with_progress(context, job):
    context.set_progress(0.1)
    perform(job)
    context.set_progress(0.9)


@task(takes_context=True)
def guarded(context, *job):
    cleanups.guarded(*job, context=context)


@task
async def guarded_coroutine(*job):
    await cleanups.guarded_coroutine(*job)


@task
@task_options(atomic=True)
def atomic(job):
    return perform(job)


@task(takes_context=True)
def adding_member(context, job):
    perform(job)
    context.batch.add([Call(plain, follow_up(job, "added"))])


@task(takes_context=True)
def batch_callback(context, job):
    assert (context.batch.succeeded, context.batch.failed) == (2, 0)
    perform(job)


@workflow
def with_step(flow, job):
    perform(follow_up(job, "run"))  # outside a step, so that the ledger shows a replay
    assert flow.step("first", perform, job) == job[0]
    flow.step("next", perform, follow_up(job, "next"))


@workflow
def with_atomic_step(flow, job):
    assert flow.atomic_step("first", perform, job) == job[0]


@workflow
def with_compensation(flow, job):
    try:
        flow.step("first", perform, job)
    finally:
        flow.step("undo", perform, follow_up(job, "undo"))


@workflow
def with_child(flow, job):
    flow.step("first", perform, job)
    flow.call("child", Call(plain, ["child", "nothing"]))


@app.task
def celery_task(job):
    return perform(job)


@app.task(acks_late=True)
def repeatable_celery_task(job):
    return perform(job)


@app.task
def celery_successor(received, expected, job):
    assert received == expected
    return perform(job)
