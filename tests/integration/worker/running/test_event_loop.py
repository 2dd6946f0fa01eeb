"""Async handlers run in one loop, are cancelled with their lease, and leave nothing behind.

Timeouts: tests/integration/testing/test_drain_timeouts.py.
"""

import asyncio
import threading

import psutil
import pytest
from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group
from django.db import OperationalError, connections

from django_mqlite import enqueue_many
from django_mqlite.transactions import write_transaction
from django_mqlite.worker.processes.process import ProcessResult
from django_mqlite.worker.upkeep.registry import release_all
from tests.support.operations import claim_as_worker, row_of
from tests.support.steps import run_handler
from tests.support.subsets import short_and_long
from tests.support.waiting import wait_until

pytestmark = pytest.mark.django_db(transaction=True)

COUNT = short_and_long(1_000, 4_000, "MQLITE_TEST_MANY")
"""Messages after which nothing may have grown; `make soak` goes on for half an hour."""


@pytest.fixture
def jobs(make_queue):
    """A queue on real time, whose failed messages are retried at once."""
    return make_queue("jobs", backoff_base=0)


@sync_to_async
def database_connection() -> object:
    """Return the connection that the ORM of async code uses."""
    return connections["default"].connection


def test_loop_runs_as_many_handlers_at_once_as_the_worker_has_slots(jobs):
    enqueue_many("jobs", range(9))
    running, counts, loops = set(), [], set()
    together = asyncio.Event()

    async def meet(message):
        running.add(message.pk)
        counts.append(len(running))
        loops.add((id(asyncio.get_running_loop()), threading.current_thread().name))
        if len(running) == 3:
            together.set()
        async with asyncio.timeout(30):
            await together.wait()
        running.discard(message.pk)

    assert run_handler(meet, threads=3) == ProcessResult()

    assert (max(counts), len(counts)) == (3, 9)
    assert [name for _, name in loops] == ["mqlite-event-loop"]


def test_handler_whose_lease_is_lost_is_cancelled_and_not_settled(jobs, clock, caplog):
    (message,) = enqueue_many("jobs", [None])
    lost = []

    def pass_on():
        """Act as another worker would if this process had been stopped for a whole lease."""
        with write_transaction("default"):
            release_all("default", row_of(message)["locked_by"], "it was silent")
            claim_as_worker("jobs")

    async def lose_the_lease(message):
        if message.delivery_count > 1:
            return
        try:
            await sync_to_async(pass_on)()
            await asyncio.sleep(60)
        except asyncio.CancelledError:
            lost.append(message.lease.lost)
            raise

    assert run_handler(lose_the_lease, reaper=False) == ProcessResult()

    assert lost == [True]
    row = row_of(message)
    assert (row["state"], row["delivery_count"], len(row["errors"])) == ("locked", 2, 1)
    assert sum("was taken from this worker" in text for text in caplog.messages) == 1


def test_handler_cannot_take_the_threads_of_other_handlers(jobs):
    first, _ = enqueue_many("jobs", [1, 2])
    results = []

    async def work(message):
        if message.pk == first.pk:
            await asyncio.get_running_loop().shutdown_default_executor()
        results.append(await asyncio.to_thread(lambda: message.data))

    assert run_handler(work, threads=1) == ProcessResult()

    assert results == [1, 2]


def test_connections_of_coroutines_are_used_again(jobs):
    enqueue_many("jobs", range(20))
    opened = set()

    async def work(message):
        await Group.objects.acreate(name=f"effect {message.pk}")
        assert await Group.objects.filter(name=f"effect {message.pk}").aexists()
        opened.add(await database_connection())

    assert run_handler(work, threads=4) == ProcessResult()

    assert Group.objects.count() == 20
    assert len(opened) <= 4


def test_connection_of_a_coroutine_that_had_an_error_is_closed(jobs):
    first, second = enqueue_many("jobs", [1, 2])
    used = {}

    @sync_to_async
    def fail():
        with connections["default"].cursor() as cursor:
            cursor.execute("SELECT nothing FROM nowhere")

    async def work(message):
        if message.pk == first.pk:
            with pytest.raises(OperationalError):
                await fail()
        else:
            await Group.objects.acreate(name="effect")
        used[message.pk] = await database_connection()

    assert run_handler(work) == ProcessResult()

    assert used[first.pk] is not used[second.pk]
    assert Group.objects.count() == 1


def test_query_logs_with_debug_do_not_grow(jobs, settings):
    """Django keeps thousands of queries for each connection: the loop's and the consumer's."""
    settings.DEBUG = True
    enqueue_many("jobs", range(100))
    lengths = []

    async def work(message):
        await Group.objects.acount()
        lengths.append(await sync_to_async(lambda: len(connections["default"].queries_log))())

    assert run_handler(work, threads=2) == ProcessResult()

    assert len(lengths) == 100
    assert max(lengths) < 10
    assert len(connections["default"].queries_log) < 50


@pytest.mark.parametrize("count", COUNT)
def test_descriptors_and_memory_do_not_grow_with_the_messages(database, count):
    queues = ("noop", "noop-async")
    database.queue("noop-async", lock_duration=60)
    worker = database.start(f"--queues=jobs,{','.join(queues)}", MQLITE_TEST_DEBUG="1")
    worker.wait_ready()  # with DEBUG, it adopts this copy of the database only while that is empty
    process = psutil.Process(worker.pid)
    database.enqueue_waiting(quiet=True)  # the lease renewer connects when it sees a handler run
    wait_until(
        lambda: sum(file.path.endswith("-wal") for file in process.open_files()) >= 2,
        "the connection of the lease renewer",
    )
    database.go_on()

    def count_descriptors() -> int:
        """Leave out the database file's: SQLite keeps those of a checkpoint, to reuse them."""
        kept = sum(file.path.endswith(".sqlite3") for file in process.open_files())
        assert kept < 10
        return process.num_fds() - kept

    def handle(count) -> tuple[int, float]:
        for queue in queues:
            database.enqueue_many(queue, count // 2)
        database.wait_empty(seconds=300)
        return count_descriptors(), process.memory_info().rss / 2**20

    descriptors, megabytes = handle(600)
    _, megabytes_later = handle(count)

    # The worker opens some files for a moment, for example to send a notification.
    wait_until(lambda: count_descriptors() <= descriptors, "the descriptors to be closed")
    assert megabytes_later - megabytes < 5
    worker.stop()
