"""The project's calls of the public API. Tests make them with `Site.call()`."""

from celery import chord, group
from django.conf import settings

from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.workflows import Call, batch

from . import tasks
from .tasks import celery_successor, celery_task, follow_up

HANDLERS = {"handler": "", "atomic handler": "-atomic", "async handler": "-async"}
TASKS = {
    "task": tasks.plain,
    "timed task": tasks.timed,
    "progress": tasks.with_progress,
    "atomic task": tasks.atomic,
    "step": tasks.with_step,
    "atomic step": tasks.with_atomic_step,
    "compensating step": tasks.with_compensation,
    "parent": tasks.with_child,
}


def configure_queues():
    for name, options in settings.MQLITE["QUEUES"].items():
        Queue.objects.configure(name, **options)


def enqueue(kind, job, queue="default", **options):
    """Enqueue the job as this kind of work, and return the id of its message or result."""
    if kind in HANDLERS:
        return Message.objects.enqueue(queue + HANDLERS[kind], job, **options).pk
    if kind in TASKS:
        return TASKS[kind].using(queue_name=queue, **options).enqueue(job).id
    if kind == "batch":
        member = Call(tasks.adding_member.using(queue_name=queue), job)
        return batch([member], then=Call(tasks.batch_callback, follow_up(job, "next"))).id
    signature = celery_task.s(job).set(queue=queue, **options)
    if kind == "chord":
        return _chord([signature, celery_task.s(follow_up(job, "sibling"))], follow_up(job, "next"))
    if kind == "chain":
        signature |= celery_successor.s(job[0], follow_up(job, "next"))
    return signature.delay().id


def enqueue_guarded(name, *job):
    (tasks.guarded_coroutine if "coroutine" in name else tasks.guarded).enqueue(name, *job)


def enqueue_frozen_chord(frozen, others, body):
    first = tasks.repeatable_celery_task.s(frozen).set(queue="frozen")
    return _chord([first, *map(celery_task.s, others)], body)


def enqueue_before_group(job, size):
    """Return the ids of the job's task and of the last member of the group that follows it."""
    result = (celery_task.s(job) | group([celery_task.s() for _ in range(size)])).delay()
    return result.parent.id, result[-1].id


def _chord(members, body):
    return chord(members)(celery_successor.s([member.args[0][0] for member in members], body)).id


def cancel(kind, result_id):
    if kind == "celery":
        celery_task.AsyncResult(result_id).revoke(terminate=True)
    elif kind == "batch":
        tasks.batch_callback.get_result(result_id).discard()  # cancel() would wait for the member
    else:
        TASKS[kind].get_result(result_id).discard()


def celery_state(result_id):
    return celery_task.AsyncResult(result_id).state


def redrive():
    DeadLetter.objects.filter(queue="default").retry()
