"""Work that takes a lock in the database's cache, and releases it in a `finally` block."""

import asyncio
import os
import socket
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from threading import Thread

from asgiref.sync import sync_to_async
from django.core.cache import cache
from django.db import connection, connections, transaction

from django_mqlite.logs import current_message
from django_mqlite.models import Message
from django_mqlite.store.base.connection_state import state_of
from tests.disturbances.ledger import Ledger
from tests.support.waiting import HOUR, wait_until

from .models import Row

ledger = Ledger(Path(os.environ["MQLITE_TEST_LEDGER"]))
unread = []

ENDLESS = {
    "sqlite": "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n",
    "postgresql": f"SELECT pg_sleep({HOUR})",
}


def guarded(name, work, ending="reraise", context=None):
    assert cache.add(name, True)
    try:
        WORK[work](name, context)
    except BaseException:
        if ending != "return":
            raise
    finally:
        release(name)
        if ending == "raise":
            raise ValueError("the cleanup has failed")
        if ending == "hang":
            with transaction.atomic():
                Row.objects.create(name="half")
                time.sleep(HOUR)


async def guarded_coroutine(name, work, ending="reraise"):
    assert await cache.aadd(name, True)
    try:
        if work == "loop":
            ledger.record("wait", name)
            await asyncio.sleep(HOUR)
        await sync_to_async(WORK[work])(name, None)
    except asyncio.CancelledError:
        if ending != "return":
            raise
    finally:
        await sync_to_async(release)(name)
        if ending == "raise":
            raise ValueError("the cleanup has failed")


def release(name):
    time.sleep(0.15)  # a second exception, or an early release of the lease, would arrive now
    if Message.objects.filter(state="locked").exists():
        subprocess.run(["true"], check=True)
        with transaction.atomic():
            cache.delete(name)
            Row.objects.create(name=name)


def loop(name, context):
    ledger.wait_at(name)


def query(name, context):
    with connection.cursor() as cursor:
        ledger.record("wait", name)
        cursor.execute(ENDLESS[connection.vendor])


def query_in_iterator(name, context):
    """Keep a half-read cursor, with which SQLite would go on refusing statements."""
    with connection.cursor() as cursor:
        unread.append(rows := connection.cursor())
        rows.execute("VALUES (1), (2), (3)")
        rows.fetchone()
        ledger.record("wait", name)
        cursor.execute(ENDLESS[connection.vendor])


def endless_rows(name, context):
    """Keep an iterator() whose remaining rows the cleanup's first query would read ahead."""
    unread.append(rows := connection.chunked_cursor())
    rows.execute("WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT i FROM n")
    rows.fetchmany(1)
    loop(name, context)


def complete_anyway(name, context):
    try:
        loop(name, context)
    finally:
        current_message.get().reference().complete()


def program(name, context):
    ledger.record("wait", name)
    subprocess.run(["sleep", str(HOUR)], check=True)


def pipe(name, context):
    with subprocess.Popen(["sleep", str(HOUR)], stdout=subprocess.PIPE) as process:
        ledger.record("wait", name)
        process.stdout.read()


def thread(name, context):
    """Leave a thread behind, for which the interpreter would wait at its exit."""
    Thread(target=time.sleep, args=[HOUR], daemon=False).start()
    loop(name, context)


def recv(name, context):
    receiver, sender = socket.socketpair()
    with receiver, sender:
        ledger.record("wait", name)
        receiver.recv(1)


def orderly(name, context):
    ledger.record("wait", name)
    while not context.should_stop:
        time.sleep(0.001)
    ledger.record("saw should_stop", name)


def caught(name, context):
    with suppress(BaseException), transaction.atomic():
        loop(name, context)


def until_rollback(name, context):
    """Block in a call that ends only after the worker has rolled the transaction back."""
    state, (receiver, sender) = state_of(connections["default"]), socket.socketpair()

    def end_call():
        wait_until(lambda: state.is_aborted, "the rollback")
        time.sleep(0.1)
        sender.close()

    Thread(target=end_call, daemon=True).start()
    with receiver:
        ledger.record("wait", name)
        receiver.recv(1)


def in_transaction(work):
    def run(name, context):
        with transaction.atomic():
            Row.objects.create(name="half")
            transaction.on_commit(lambda: ledger.record("commit", name))
            work(name, context)
        ledger.record("commit", name)

    return run


WORK = {work.__name__: work for work in (loop, query, program, pipe, thread, recv, orderly)}
WORK["query in iterator"] = query_in_iterator
WORK |= {"endless rows": endless_rows, "complete anyway": complete_anyway}
WORK |= {
    f"{work.__name__} in atomic": in_transaction(work)
    for work in (loop, query, recv, orderly, caught, until_rollback)
}
