"""Tasks of each kind, which call a function of this module by its name."""

import asyncio
import ctypes
import json
import os
import random
import resource
import socket
import stat
import sys
import time
from contextlib import suppress
from datetime import timedelta
from threading import Lock, get_ident
from traceback import walk_stack
from uuid import uuid4

import sentry_sdk
from asgiref.sync import sync_to_async
from django.core.cache import caches
from django.db import connection, transaction
from django.db.models.expressions import RawSQL
from django.tasks.signals import task_enqueued

from django_mqlite import Reject, Retry, task
from tests.celery.workers import project as celery
from tests.celery.workers.project import file, note, notes
from tests.support.worker_app.models import Effect
from tests.support.worker_app.tasks import ENDLESS
from tests.support.worker_app.waiting import LONGEST_WAIT, wait_for

from . import probes


@task
def call(name, *arguments):
    return globals()[name](*arguments)


@task(timeout=20, max_attempts=1)
def call_once(name, *arguments):
    return globals()[name](*arguments)


@task
async def call_async(name, *arguments):
    return await sync_to_async(globals()[name])(*arguments)


@task(atomic=True)
def call_atomically(name, *arguments):
    return globals()[name](*arguments)


@task
async def call_in_a_group(name, *arguments):
    async with asyncio.TaskGroup() as group:
        group.create_task(asyncio.to_thread(globals()[name], *arguments))


def throttle(pause):
    raise Retry(delay=3_600, pause=pause)


@celery.task
def call_in_celery(name, *arguments):
    return globals()[name](*arguments)


@task(retry_on=ConnectionError, max_attempts=5, takes_context=True)
async def fail_in_a_group(context):
    async def fail():
        raise ConnectionError("refused") if context.attempt == 1 else Reject("NoStock", "sold out")

    async with asyncio.TaskGroup() as group:
        group.create_task(fail())


@task
async def use_cache_in_a_thread():
    await asyncio.to_thread(lambda: note(f"{get_ident()} {cache_id()}"))


def cache_id():
    return vars(caches["default"]).setdefault("id", uuid4().hex)


def probe(number=0):
    """Wait for a partner, so that both slots are used at once."""
    if number:
        file(f"probe-{number}").touch()
        wait_for(file(f"probe-{number ^ 1}"))
    print("printed by a task")
    facts = {
        "seen": probes.read_and_spoil(),
        "cache": cache_id(),
        "random": [random.random(), sys.modules["numpy.random"].random()],
    }
    note(json.dumps(facts))


def wait(name):
    note(f"{name} in {os.getpid()}")
    wait_for(file("go-on"))


def grow_and_wait(name):
    ballast = b"x" * 300_000_000
    wait(name)
    del ballast


def hang(how, port):
    """Hang in the first run only, and note the start and the end of each run."""
    is_first = "hanging" not in notes()
    note("hanging" if is_first else "again")
    try:
        if is_first:
            globals()[how](port)
    finally:
        note("stopped")


def block(port, label):
    hang("blocked_socket", port)


def wait_for_file(name):
    note(f"waiting for {name}")
    wait_for(file(name))


@task
async def loop_in_a_coroutine():
    if "hanging" not in notes():
        note("hanging")
        try:
            while True:  # noqa: ASYNC110
                await asyncio.sleep(0.02)
        finally:
            note("stopped")
    note("again")
    note("stopped")


def loop(port):
    while True:
        time.sleep(0.02)


def failing_cleanup(port):
    try:
        loop(port)
    finally:
        raise ValueError("the cleanup has failed")


def blocked_socket(port):
    with socket.create_connection(("127.0.0.1", port)) as stream:
        stream.recv(1)


LOCK = Lock()


def hold_the_lock():
    with LOCK:
        wait("holding")


def use_the_lock():
    note(f"acquiring in {os.getpid()}")
    LOCK.acquire()
    try:
        note("acquired")
    finally:
        LOCK.release()


def slow_query(port):
    with connection.cursor() as cursor:
        note("querying")
        cursor.execute(ENDLESS[connection.vendor])


def slow_fetch(port):
    """Hang after the first row, which SQLite returns from execute()."""
    with connection.cursor() as cursor:
        cursor.execute(f"VALUES (1), (2) UNION ALL SELECT ({ENDLESS['sqlite']})")
        note("querying")
        cursor.fetchall()


def slow_receiver(port):
    def receiver(**_):
        slow_query(port)

    task_enqueued.connect(receiver)
    try:
        call.using(run_after=timedelta(days=1)).enqueue("cache_id")
    finally:
        task_enqueued.disconnect(receiver)
    loop(port)


def write_after_slow_write(is_raw):
    endless = f"({ENDLESS[connection.vendor]})"
    with transaction.atomic():
        Effect.objects.create(message=0, delivery_count=0)
        try:
            note("querying")
            if is_raw:
                connection.cursor().execute(f"DELETE FROM {Effect._meta.db_table} WHERE {endless}")
            else:
                Effect.objects.update(pid=RawSQL(endless, []))
        finally:
            call.enqueue("cache_id")


def clean_up_after(how):
    try:
        with suppress(Exception):
            globals()[how](None)
        note("swallowed")
    finally:
        time.sleep(0.1)  # a second exception would arrive within 5 ms
        note("cleaned")


def hold_the_gil():
    note(f"holding in {os.getpid()}")
    ctypes.PyDLL(None).sleep(int(LONGEST_WAIT))


def hold_the_gil_repeatedly(name, ms):
    note(f"{name} in {os.getpid()}")
    for _ in range(int(LONGEST_WAIT * 1_000 / ms)):
        ctypes.PyDLL(None).usleep(ms * 1_000)


def leak_files():
    note("damage")
    resource.setrlimit(resource.RLIMIT_NOFILE, (200, 200))
    while True:
        os.open(os.devnull, os.O_RDONLY)


def write_to_sockets():
    note("damage")
    for descriptor in range(3, 100):
        with suppress(OSError):
            if stat.S_ISSOCK(os.fstat(descriptor).st_mode):
                os.write(descriptor, b"stray output\n")


def flood_stderr():
    note("flooding")
    sys.stderr.write("x" * 10_000_000)


def crash():
    os._exit(3)


def reject(text):
    sentry_sdk.set_user({"id": text})
    raise Reject("Wrong", text)


def query(crashes):
    if crashes:
        crash()
    connection.ensure_connection()


def summary(result):
    facts = result.id, result.status, result.errors, result.worker_ids, result.last_attempted_at
    return repr((*facts, result.finished_at >= result.last_attempted_at))


def after_task(task_result, **_):
    if "query" in task_result.args:
        note(summary(task_result))
    if "customer" in task_result.args:
        note(probes.event_of(sentry_sdk.get_isolation_scope())[0])
    if "observed" in task_result.args:
        note("finished")
    if "slow receiver" in task_result.args:
        wait("receiver")
        call.enqueue("note", "from the receiver")


def delay_log_line(record):
    if file("slow log").exists() and "exited with code 3" in record.getMessage():
        wait("log")
    return True


class LateImports:
    """A finder that notes each import of a worker's threads or of its main loop."""

    @staticmethod
    def find_spec(name, *_):
        callers = {frame.f_code.co_qualname for frame, _ in walk_stack(sys._getframe())}
        if callers & {"Thread._bootstrap", "Consumer.run", "Executor.plan_of", "Plan.run"}:
            note(f"import {name}")


def fail():
    raise Reject("NoStock", "sold out") from ValueError("é")


def wait_for_a_task():
    call.enqueue("cache_id").wait(timeout=LONGEST_WAIT)


def import_late():
    __import__("tabnanny")


def use_slow_library(then_hang=False):
    from . import slow_library  # noqa: F401, PLC0415

    if then_hang:
        loop(None)
    note("used")
