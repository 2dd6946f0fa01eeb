"""Two tasks that acquire SQLite's write lock and a lock of the project's in opposite order."""

import fcntl
import logging
from contextlib import contextmanager
from pathlib import Path

from django.db import transaction
from django.tasks import task

from .models import Effect
from .waiting import wait_for

VERSION = 1


def save(text):
    Effect.objects.create(message=0, queue=text, delivery_count=0, worker="")


class SavesRows(logging.Handler):
    def emit(self, record):
        (record.directory / "locked").touch()
        save(record.msg)


logger = logging.getLogger("rows")


@contextmanager
def file_lock(directory):
    with (directory / "lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        (directory / "locked").touch()
        yield


def save_with_lock(context, way, directory, text):
    if way == "log":
        logger.warning(text, extra={"directory": directory})
        return
    with file_lock(directory):
        if way == "progress":
            context.message.set_progress(0.5)
        save(text)


@task(takes_context=True, queue_name="jobs")
def inside(context, way, directory):
    wait_for(Path(directory, "started"))
    with transaction.atomic():
        Path(directory, "writing").touch()
        wait_for(Path(directory, "locked"))
        save_with_lock(context, way, Path(directory), "inside")


@task(takes_context=True, queue_name="jobs")
def outside(context, way, directory):
    logger.addHandler(SavesRows())  # as an import would, long after the worker's start
    Path(directory, "started").touch()
    wait_for(Path(directory, "writing"))
    save_with_lock(context, way, Path(directory), "outside")
