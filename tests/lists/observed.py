"""The task module of real workers: jobs.py, receivers of its signals, and handlers with a size."""

import sys

from django.dispatch import receiver
from django.tasks.signals import task_finished, task_started

from django_mqlite import handler
from django_mqlite.signals import message_dead_lettered

from .jobs import atomic, coroutine, import_rows, note, plain, run, write  # noqa: F401 - the tasks


@receiver(task_started)
def on_started(task_result, **kwargs):
    note("started", *task_result.args)


@receiver(task_finished)
def on_finished(task_result, **kwargs):
    is_successful = task_result.status == "SUCCESSFUL"
    outcome = task_result.return_value if is_successful else type(sys.exception()).__name__
    note("finished", *task_result.args, outcome)


@receiver(message_dead_lettered)
def on_dead_lettered(id, **kwargs):
    note("dead", id)


def handle(messages):
    items = [message.data["item"] for message in messages]
    write(items)
    for message, item in zip(messages, items, strict=True):
        if item == "complete":
            message.complete()
        elif item == "defer":
            message.defer()
    return run(items)


handler("events", size=8)(handle)
handler("atomic-events", size=8, atomic=True)(handle)
