"""The archive's tasks, and the receivers that keep the history of `consume`."""

import os
import signal
from dataclasses import replace
from pathlib import Path
from threading import Event
from traceback import format_tb

from celery import shared_task, signals
from celery.exceptions import Ignore
from django.conf import settings
from django.db import close_old_connections

from ..celery import app
from ..events import record
from .models import Document, Source, Step, Unreadable


@shared_task
def consume(scan):
    match scan.path.suffix:
        case ".broken":
            raise Unreadable(scan.path)
        case ".fatal":
            os.kill(os.getpid(), signal.SIGKILL)
        case ".endless":
            record(scan.path.name)
            Event().wait()
    return {"id": Document.objects.create(title=scan.path.stem).pk}


@shared_task
def delete(documents):
    for document in documents:
        document.delete()


@shared_task(bind=True)
def restore(self, *arguments):
    """An errback that Celery sends as a task, with the failed task's id as its first argument."""
    for document, number in arguments[-1].items():
        Document.objects.filter(pk=document.pk).update(number=number)


@shared_task
def report(request, error, traceback, scan):
    """An errback that Celery calls in the worker."""
    record(f"report {request.id}", error=type(error).__name__, same=request.kwargs["scan"] == scan)


@shared_task
def echo(*arguments):
    return arguments


@shared_task(bind=True)
def convert(self, scan):
    if scan.path.suffix != ".pdf":
        converted = replace(scan, path=scan.path.with_suffix(".pdf"))
        raise self.retry([converted], exc=Unreadable(scan.path), countdown=0.1)
    return [scan.path.name, scan.original.title, self.request.retries]


@shared_task(bind=True, autoretry_for=[Unreadable], max_retries=2, default_retry_delay=0.1)
def insist(self, scan):
    record(f"insist {self.request.id}", name=scan.path.name)
    raise Unreadable(scan.path)


@shared_task(bind=True)
def delegate(self, scan):
    return self.replace(convert.s(scan))


@shared_task(name="Import a list")
def import_list(file, owner):
    return [file.name, len(file.read()), owner.title]


@shared_task(bind=True)
def pause(self, scan):
    self.update_state(state="PAUSED", meta=scan)
    record(f"paused {self.request.id}")
    raise Ignore


@shared_task
def watch(folder):
    record("watch", name=folder.name)


if getattr(settings, "WATCHES_FOLDER", False):
    app.add_periodic_task(1, watch.s(Path("inbox")), headers={"source": Source.FOLDER})


def add_step(task_id, text):
    close_old_connections()
    Step.objects.create(task_id=task_id, text=text)


@signals.before_task_publish.connect
def on_publish(sender, headers, body, **_):
    if sender == consume.name:
        add_step(headers["id"], f"sent {body[1]['scan'].path.name} from {headers['source']}")


@signals.task_prerun.connect
def on_start(sender, task_id, kwargs, **_):
    if sender.name == consume.name:
        add_step(task_id, f"started {kwargs['scan'].path.name}")


@signals.task_postrun.connect
def on_end(sender, task_id, retval, state, **_):
    if sender.name == consume.name and state == "SUCCESS":
        add_step(task_id, f"stored {Document.objects.get(pk=retval['id'])}")


@signals.task_failure.connect
def on_failure(sender, task_id, exception, kwargs, traceback, **_):
    if sender.name == consume.name:
        if isinstance(exception, Unreadable):
            assert "in consume" in format_tb(traceback)[-1]
        add_step(task_id, f"{type(exception).__name__} in {kwargs['scan'].path.name}")


@signals.task_revoked.connect
def on_revoked(sender, request, **_):
    if sender.name == consume.name:
        add_step(request.id, f"revoked {request.kwargs['scan'].path.name}")
