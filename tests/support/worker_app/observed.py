"""Receivers that log their process, and a handler for `nobody`. MQLITE_TEST_IMPORT loads them."""

import logging
import multiprocessing
import os
import signal
import sqlite3
import threading
import time
from pathlib import Path

from django.db import connection
from django.db.models.signals import post_init
from django.dispatch import receiver
from django.tasks import signals

from django_mqlite import handler
from django_mqlite.models import Message
from django_mqlite.signals import message_completed, message_dead_lettered
from django_mqlite.store.settle.continuations import BatchedWrite, Continuation
from django_mqlite.types import HandlerResult
from django_mqlite.worker.running.pool import Pool

from .waiting import LONGEST_WAIT, wait_for

VERSION = 1

logger = logging.getLogger("django_mqlite.tests")


@receiver(message_dead_lettered)
def log_dead_letter(exception, **facts):
    has_traceback = bool(exception and exception.__traceback__)
    logger.info("dead letter in %d: %r, traceback: %s", os.getpid(), exception, has_traceback)


@receiver(signals.task_finished)
def log_finished_task(task_result, **facts):
    logger.info("task finished in %d: %s", os.getpid(), task_result.return_value)
    time.sleep(0.1)
    logger.info("the receiver has returned")


@receiver(message_completed)
def hang(subject, **facts):
    if subject and subject.startswith("/"):
        logger.info("the receiver hangs")
        wait_for(Path(subject))


@receiver(post_init, sender=Message)
def add_attribute(instance, **facts):
    if vars(instance).get("subject") == "with a lock":
        instance.lock = threading.Lock()


@handler("nobody", timeout=60)
def behave(message):
    if "lock" in message.data and message.delivery_count == 1:
        unknown_to_django = sqlite3.connect(connection.settings_dict["NAME"], timeout=60)
        unknown_to_django.execute("BEGIN IMMEDIATE")
        Path(message.data["lock"]).touch()
        time.sleep(LONGEST_WAIT)
    if "unsendable" in message.data:
        return HandlerResult(outcome=Continuation(writes=[BatchedWrite(lambda *_: [], None)]))
    for fraction in message.data.get("progress", ()):
        message.set_progress(fraction)
    wait_for(Path(message.data["wait_for"]))
    return None


def freeze_before_start(pool, message, start=Pool.start):
    if message.subject == "freezes" and multiprocessing.parent_process() is None:
        os.kill(os.getpid(), signal.SIGSTOP)
    start(pool, message)


Pool.start = freeze_before_start
