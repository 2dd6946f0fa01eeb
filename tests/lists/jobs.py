"""Bulk tasks for real workers. An item is a number, or a word that says what its list does."""

import asyncio
import json
import os
import time
from pathlib import Path
from threading import Lock

from django_mqlite import Reject, bulk_task
from tests.support.worker_app.models import Effect

DIRECTORY = "MQLITE_TEST_DIRECTORY"


class Unpicklable(Exception):
    def __init__(self, text):
        super().__init__(text)
        self.lock = Lock()


def note(event, *facts):
    """Append a line to the file of the event, in one write."""
    with Path(os.environ[DIRECTORY], event).open("a") as file:
        file.write(json.dumps([*facts, os.getpid()]) + "\n")


def must_wait(items):
    return "wait" in items and not Path(os.environ[DIRECTORY], "go-on").exists()


def outcomes(items):
    if "crash" in items:
        os._exit(1)
    if "raise" in items:
        raise OSError("bad item")
    errors = {"reject": Reject("Invalid"), "unpicklable": Unpicklable("bad item")}
    return [errors.get(item, item * 2) for item in items]


def run(items):
    note("lists", items)
    if items == ["slow"]:
        time.sleep(0.3)
    while must_wait(items):
        time.sleep(0.01)
    while "block" in items and not Path(os.environ[DIRECTORY], "go-on").exists():
        try:
            time.sleep(0.01)
        except BaseException:  # noqa: BLE001 - as code that the worker cannot stop
            note("interrupted")
    return outcomes(items)


def write(items):
    Effect.objects.bulk_create(
        Effect(message=item, queue="", delivery_count=0, worker="")
        for item in items
        if isinstance(item, int)
    )


@bulk_task(size=8, queue_name="lists")
def plain(items: list):
    return run(items)


@bulk_task(size=8, queue_name="lists", atomic=True)
def atomic(items: list):
    write(items)
    return run(items)


@bulk_task(size=8, queue_name="lists")
async def coroutine(items: list):
    note("lists", items)
    while must_wait(items):  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    return outcomes(items)


@bulk_task(size=100, queue_name="lists", atomic=True)
def import_rows(items: list):
    write(items)
    if "raise" in items:
        raise OSError("bad item")
    while max(items) >= (mark := int(Path(os.environ[DIRECTORY], "stop-at").readlink().name)):
        note(f"stopped-at-{mark}")
        time.sleep(0.02)
