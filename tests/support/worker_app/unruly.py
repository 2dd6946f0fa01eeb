"""Handlers that block the interpreter, never return, grow, or leave things behind."""

import asyncio
import contextlib
import ctypes
import importlib
import logging
import multiprocessing.util
import os
import shlex
import threading
import time
from pathlib import Path
from typing import Any

from django.db import connection

from django_mqlite import handler
from django_mqlite.models import Message
from django_mqlite.worker.upkeep.watchdogs import DatabaseFiles

from .conditions import CLOCK, SharedClock
from .models import Effect, effect_of
from .waiting import LONGEST_WAIT, wait_for_condition

logger = logging.getLogger("shop")

TIMEOUT = 0.5

if "MQLITE_TEST_DIE_YOUNG" in os.environ:
    multiprocessing.util.register_after_fork(os, lambda os: os._exit(7))

if "MQLITE_TEST_OWN_THREAD" in os.environ:
    threading.Thread(target=threading.Event().wait, name="of the project", daemon=True).start()

if "MQLITE_TEST_IMPORT" in os.environ:
    imported = importlib.import_module(os.environ["MQLITE_TEST_IMPORT"])
    logger.info("imported version %s", imported.VERSION)


def begin(message: Message) -> dict[str, Any]:
    steps: dict[str, Any] = message.data
    Path(f"{steps['started']}.{message.delivery_count}").write_text(str(os.getpid()))
    return steps


@handler("holds")
def hold_the_interpreter(message: Message) -> None:
    """Hold the interpreter's lock in the first delivery, like a slow regex, until a file exists.

    A shell writes `started`, so the lock is already held when the test sees that file.
    """
    if message.delivery_count == 1:
        started, go_on = (shlex.quote(message.data[step]) for step in ("started", "wait_for"))
        wait = f"while [ ! -e {go_on} ] && kill -0 {os.getpid()}; do sleep 0.05; done"
        ctypes.PyDLL(None).system(f"exec 2>/dev/null; touch {started}.1; {wait}".encode())
    Effect.objects.create(**effect_of(message))


@handler("limited", timeout=TIMEOUT)
def work_too_long(message: Message) -> None:
    """Run the first delivery until the lease is lost, and on."""
    steps = begin(message)
    if message.delivery_count > 1:
        return
    wait_for_condition(lambda: message.lease.lost)
    Path(steps["told"]).touch()
    time.sleep(LONGEST_WAIT)


@handler("opens")
def open_the_database(message: Message) -> None:
    """Open the file as a C library would: closing it drops the locks of the whole process."""
    os.close(ctypes.CDLL(None).open(os.fsencode(connection.settings_dict["NAME"]), os.O_RDONLY))


@handler("wanders")
def change_the_directory(message: Message) -> None:
    """Change the directory until the worker has checked the files of its database."""
    os.chdir(message.data)
    if multiprocessing.parent_process() is not None:  # the checks run in the main process
        return
    checks, gone = [], DatabaseFiles.gone
    DatabaseFiles.gone = lambda files: checks.append(files) or gone(files)
    wait_for_condition(lambda: len(checks) > 1)  # the first check has ended


@handler("stalls")
def hold_the_interpreter_each_time(message: Message) -> None:
    """Hold the interpreter in every delivery, and advance the shared clock by as much."""
    ctypes.PyDLL(None).usleep(message.data["milliseconds"] * 1_000)
    SharedClock(Path(os.environ[CLOCK])).advance(message.data["milliseconds"] / 1_000)


@handler("blocks", timeout=TIMEOUT)
async def block_the_loop(message: Message) -> None:
    """Block the first delivery: a coroutine that does not await cannot be cancelled."""
    begin(message)
    if message.delivery_count == 1:
        time.sleep(LONGEST_WAIT)  # noqa: ASYNC251 - on purpose


@handler("says")
def say(message: Message) -> None:
    logger.info("handled")


@handler("says-async")
async def say_in_the_loop(message: Message) -> None:
    await asyncio.sleep(0.01)
    logger.info("handled")
    with contextlib.suppress(asyncio.TimeoutError):
        await asyncio.wait_for(asyncio.Event().wait(), 0.01)


@handler("noop-async")
async def do_nothing_in_the_loop(message: Message) -> None:
    """Return at once."""


_kept: list[bytes] = []


@handler("grow")
def grow(message: Message) -> None:
    """Allocate memory and keep it."""
    _kept.append(os.urandom(1) * (begin(message)["megabytes"] * 2**20))
