"""Tasks that log, and then end in the way that their argument names."""

import asyncio
import ctypes
import logging
import os
import signal

from django_mqlite import task
from tests.celery.workers import project as celery
from tests.celery.workers.project import file, note, notes
from tests.support.worker_app.waiting import LONGEST_WAIT, wait_for, wait_for_condition

logger = logging.getLogger("bakery")

FLOOD = 1_000


def work(name, how):
    logger.info("%s begins", name)
    note(f"{name} begins")
    if how == "meet":
        wait_for_condition(lambda: {"rye begins", "spelt begins"} <= {*notes()})
    elif how == "hang":
        wait_for(file("never"))
    elif how == "crash":
        os.kill(os.getpid(), signal.SIGKILL)
    elif how == "hold the GIL":
        ctypes.PyDLL(None).sleep(int(LONGEST_WAIT))
    elif how == "flood":
        for number in range(FLOOD):
            logger.info("loaf %d", number)
    end(name, how)


def end(name, how):
    logger.warning("%s ends", name)
    if how != "succeed":
        raise OSError(name)


@task(keep_log=True, max_attempts=1)
def bake(name, how):
    work(name, how)


@task(keep_log=True, max_attempts=1)
async def bake_async(name, how):
    if how not in ("meet", "hang"):
        return work(name, how)
    logger.info("%s begins", name)
    note(f"{name} begins")
    while how == "hang" or not {"rye begins", "spelt begins"} <= {*notes()}:  # noqa: ASYNC110
        await asyncio.sleep(0.005)
    return end(name, how)


@celery.task(keep_log=True)
def bake_in_celery(name, how):
    work(name, how)
