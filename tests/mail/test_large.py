"""A worker's memory does not grow with the number of large mails."""
# ruff: noqa: F811 - fixtures of other modules

import gc
import logging
import platform
import weakref

import pytest
from django.core.mail import EmailMessage

from django_mqlite.message.mail import MAIL_QUEUE
from django_mqlite.store.base.rules import LARGE_BYTES
from django_mqlite.worker.claiming import large_messages
from tests.support.stepped_worker import make_worker  # noqa: F401

from .conftest import ANN, BOB, EVE, send
from .test_new_project import project, site  # noqa: F401

pytestmark = pytest.mark.django_db(transaction=True)

MEASURE = """
import threading, psutil
from django_mqlite.models import Message
from django_mqlite.worker.running.result import DeliveryResult
from django_mqlite.worker.running.thread_pool import ThreadPool
from tests.support.attempts import always

def run(message):
    started.wait()
    with one_at_a_time:
        blocks = [b"x" * 20_000_000 for _ in range(2)]
        del blocks
    return DeliveryResult(message, None)

started, one_at_a_time, process = threading.Barrier(4), threading.Lock(), psutil.Process()
pool = ThreadPool(always(run), threads=4, on_finished=lambda: None)
messages = [Message(body=body) for body in [bytes(5_000_000)] * 4]
bytes(30_000_000)  # a freed block of this size raises the thresholds
before = process.memory_info().rss
for message in messages:
    pool.start(message)
assert pool.wait_for_all(60) == 4
print("kept", (process.memory_info().rss - before) // 1_000_000)
"""


def test_small_mail_passes_a_large_one_that_has_to_wait(queued, server, make_worker, monkeypatch):
    monkeypatch.setattr(large_messages, "MAX_RUNNING_BYTES", LARGE_BYTES)
    for address in (ANN, BOB):
        EmailMessage(to=[address], attachments=[("a.bin", bytes(LARGE_BYTES))]).send()
    send(EVE)

    worker = make_worker(MAIL_QUEUE)
    worker.poll()
    worker.step()
    assert server.recipients == [[ANN], [EVE]]

    worker.poll()
    worker.step()
    assert server.recipients == [[ANN], [EVE], [BOB]]


@pytest.mark.parametrize("reply", ["250 OK", "451 Try later", "554 Refused"])
def test_mail_is_freed_without_the_garbage_collector(queued, server, make_worker, reply):
    server.replies = {"DATA": [reply]}
    send()
    worker = make_worker(MAIL_QUEUE)
    message = weakref.ref(worker.pool.running[0])

    gc.disable()
    logging.disable()  # pytest keeps the records, and their arguments
    try:
        worker.step()
        assert (len(server.offered), message()) == (1, None)
    finally:
        logging.disable(logging.NOTSET)
        gc.enable()


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="NOT TESTED: concerns only glibc")
@pytest.mark.any_database
def test_threads_do_not_keep_the_memory_of_large_messages(site):
    output = site.run("manage.py", "shell", "-c", MEASURE)

    assert int(output.partition("kept ")[2].split()[0]) < 40
