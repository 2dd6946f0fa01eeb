import os
import signal
from contextlib import suppress
from pathlib import Path

from celery import shared_task, signals

from tests.support.waiting import wait_until

NOTES = Path("notes")


def notes():
    """Return the lines that the tasks have written."""
    return NOTES.read_text().splitlines() if NOTES.exists() else []


@shared_task
def note(text):
    with NOTES.open("a") as stream:
        stream.write(f"{text}\n")


@shared_task
def add(a, b):
    return a + b


@shared_task(acks_late=True)
def add_late(a, b):
    return a + b


@shared_task
def total(numbers, label="total"):
    note(label)
    return sum(numbers)


@shared_task
def fail():
    raise KeyError("boom")


@shared_task(bind=True)
def flaky(self):
    if not self.request.retries:
        raise self.retry(countdown=0)
    return self.request.retries


@shared_task
def wait_for(file):
    wait_until(Path(file).exists, file)


@shared_task
def die():
    os.kill(os.getpid(), signal.SIGKILL)


@shared_task
def errback(request, error, traceback):
    note(type(error).__name__)


def die_if_requested(file):
    with suppress(FileNotFoundError):
        Path(file).unlink()
        die()


@signals.after_task_publish.connect(sender=total.name)
def before_commit(**_):
    die_if_requested("die before the commit")


@signals.task_success.connect
def after_commit(sender, **_):
    if sender.name != total.name:
        die_if_requested("die after the commit")
