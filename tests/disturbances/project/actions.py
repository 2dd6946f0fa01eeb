"""The bodies of the tasks. A job is a list: its name, a function of this module, and arguments."""

import asyncio
import atexit
import ctypes
import logging
import os
import signal
import socket
import threading
import time
from contextlib import contextmanager, suppress
from logging.handlers import MemoryHandler

from django.db import connections, transaction

from django_mqlite.models import Message
from django_mqlite.store.base.connection_state import state_of
from tests.support.waiting import HOUR

from . import cleanups
from .cleanups import ledger
from .models import Row

leaked = []


def perform(job):
    name, action, *arguments = job
    ledger.record("start", name)
    try:
        globals()[action](name, *arguments)
    except BaseException as error:
        ledger.record("raise", f"{name}: {type(error).__name__}")
        raise
    ledger.record("end", name)
    return name


class HoldBeforeTransaction:
    """Hold the deliveries of the queues "held*" after their claim, and before any transaction."""

    @contextmanager
    def around_delivery(self, message):
        if message.queue.startswith("held"):
            ledger.wait_at("finish")
        yield


def nothing(name):
    pass


def wait(name, gate):
    ledger.wait_at(gate)


def query_and_wait(name, gate):
    """Wait with an open connection, which may be broken when the package next uses it."""
    Row.objects.exists()
    ledger.wait_at(gate)


def fail_after(name, gate):
    ledger.wait_at(gate)
    raise RuntimeError(name)


def query_forever(name):
    while True:
        Row.objects.exists()


def write_and_wait(name, gate):
    with transaction.atomic():
        Row.objects.bulk_create(Row(name=name) for _ in range(10))
        ledger.wait_at(gate)


def write_until_rollback(name, ending):
    """Ignore the interruption, and go on as soon as the worker has aborted the transaction."""
    slow_exit = logging.Handler()
    slow_exit.flush = lambda: time.sleep(1)
    leaked.append(slow_exit)
    with transaction.atomic():
        Row.objects.create(name=name)
        transaction.on_commit(lambda: ledger.record("commit", name))
        with suppress(BaseException):
            ledger.wait_at("rollback")
        while not state_of(connections["default"]).is_aborted:
            time.sleep(0.001)
        ledger.record("resume", name)
        if ending == "query":
            Row.objects.create(name=name)
        elif ending == "log":  # the query runs under the lock of the worker's log handler
            logging.getLogger("django_mqlite").warning("%s", Row.objects.all())


def guarded(name, *arguments):
    cleanups.guarded(name, *arguments)


def write_after(name, before, after):
    ledger.wait_at(before)
    ledger.record("begin", name)
    with transaction.atomic():
        write_and_wait(name, after)


def log_in_transaction(name):
    """Wait in a transaction under the lock of the worker's log handler."""

    class Text:
        def __str__(self):
            write_until_rollback(name, "commit")
            return name

    logging.getLogger("django_mqlite").warning("%s", Text())


def enqueue_and_wait(name, before, after):
    ledger.wait_at(before)
    Message.objects.enqueue("groups", ["next", "nothing"], group_id="a")
    ledger.wait_at(after)


def sleep(name, seconds=HOUR):
    time.sleep(seconds)


def recv(name):
    """Block on a silent socket, and retry after TimeoutError as network code does."""
    receiver, sender = socket.socketpair()
    with receiver, sender:
        while True:
            with suppress(OSError):
                receiver.recv(1)


def hold_gil(name):
    """Block in C code that keeps the GIL, and that no signal interrupts."""
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    ctypes.PyDLL(None).sleep(HOUR)


def crash(name):
    os.kill(os.getpid(), signal.SIGKILL)


def leak(name, megabytes):
    leaked.append(b"x" * (megabytes << 20))


def use_alarm(name, gate):
    assert threading.current_thread() is threading.main_thread()
    alarms = []
    signal.signal(signal.SIGALRM, lambda *_: alarms.append(True))
    signal.setitimer(signal.ITIMER_REAL, 0.01)
    while not alarms:
        time.sleep(0.01)
    ledger.wait_at(gate)


def use_asyncio_signals(name):
    """Let asyncio reset the handlers of TERM and INT, and the wake-up descriptor."""

    async def main():
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, print)

    asyncio.run(main())


def leave_work_for_exit(name):
    atexit.register(ledger.record, "atexit", name)
    logger = logging.getLogger("buffered")
    logger.addHandler(MemoryHandler(100, target=logging.FileHandler(ledger.directory / "buffered")))
    logger.warning(name)
