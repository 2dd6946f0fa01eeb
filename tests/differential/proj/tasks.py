"""The project's tasks."""

import asyncio
import os
import signal
import threading
import time
from pathlib import Path

from asgiref.sync import async_to_sync
from celery import shared_task
from celery.exceptions import Ignore
from celery.utils.log import get_task_logger
from celery_once import QueueOnce
from celery_singleton import Singleton
from django.db import transaction

from .events import record
from .guard import watched

logger = get_task_logger(__name__)


@shared_task
def add(x, y):
    return x + y


@shared_task
def repeat(text, times):
    return text * times


@shared_task
def total_length(texts):
    return sum(map(len, texts))


@shared_task(bind=True)
def note(self, key):
    record(key, node=self.request.hostname, queue=self.request.delivery_info["routing_key"])


@shared_task
def hold(key):
    """Run until the test releases the key."""
    record(key, is_main_thread=threading.current_thread() is threading.main_thread())
    while not Path(f"{key}.released").exists():
        time.sleep(0.05)
    record(f"{key} finished")


@shared_task(soft_time_limit="0.5")
def hold_briefly(key):
    hold(key)


@shared_task(bind=True)
def report_in_atomic(self, key):
    with transaction.atomic():
        self.update_state(state="PROGRESS")
        hold(key)


@shared_task(bind=True)
def guarded(self):
    """Return the statements of a state and a send."""
    return watched(lambda: (self.update_state(state="PROGRESS"), add.delay(1, 2)))[1]


@shared_task
def sleep():
    time.sleep(3_600)


@shared_task
def wait_for_result(task_id):
    return add.AsyncResult(task_id).get()


@shared_task
def die():
    os.kill(os.getpid(), signal.SIGKILL)


@shared_task
def log():
    print("printed by the task")
    logger.info("info of the task")
    logger.debug("debug of the task")


@shared_task(throws=(KeyError,))
def fail(text="failed", is_expected=False):
    raise (KeyError if is_expected else ValueError)(text)


@shared_task(bind=True)
def invalid(self):
    with transaction.atomic():
        self.update_state(state="INVALID", meta={"row": 7})
        raise Ignore


@shared_task(bind=True)
def progress(self):
    self.update_state(state="PROGRESS")
    return self.AsyncResult(self.request.id).state


@shared_task(bind=True)
def progress_in_coroutine(self, runner):
    task_id = self.request.id

    async def report():
        self.update_state(task_id, state="PROGRESS")
        note.delay(task_id)
        return self.AsyncResult(task_id).state

    return asyncio.run(report()) if runner == "asyncio" else async_to_sync(report)()


@shared_task(send_on_rollback=True)
def alert(key):
    record(key)


@shared_task(base=QueueOnce, send_on_rollback=True)
def once(key):
    hold(key)


@shared_task(base=Singleton, send_on_rollback=True)
def singleton(key):
    hold(key)


@shared_task(base=QueueOnce, once={"graceful": True})
def graceful_once(key):
    hold(key)


@shared_task(base=Singleton)
def plain_singleton(key):
    hold(key)
