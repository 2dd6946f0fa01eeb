"""Loops in real workers, through deployments, kills, pauses and discards."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from threading import Event

import pytest
from django.db import connections
from django.test import override_settings

from django_mqlite.models import DeadLetter, Message, Queue
from tests.support.engines import execute
from tests.support.waiting import wait_until
from tests.support.workers import ALIAS, WorkerDatabase, WorkerRouter

from . import backfills

pytestmark = pytest.mark.rule("32.2")

POOLS = {
    "threads": [],
    "coroutine": [],
    "children": ["--processes=2", "--threads=2"],
    "processes": ["--pool=processes", "--processes=1"],
}
each_pool = pytest.mark.parametrize("pool", POOLS)


@dataclass
class Backfill:
    database: WorkerDatabase

    def enqueue(self, rows, pool="threads", *, atomic=False, **options):
        numbers = f"SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < {rows}"
        execute(
            connections[ALIAS],
            "INSERT INTO worker_app_effect (message, queue, delivery_count, worker)"
            f" WITH RECURSIVE numbers (n) AS ({numbers}) SELECT n, '', 0, '' FROM numbers",
        )
        self.hurry_to(0)
        self.pool, directory = pool, str(self.database.beside)
        if pool == "coroutine":
            self.result = backfills.abackfill.using(**options).enqueue(directory)
        else:
            self.result = backfills.backfill.using(**options).enqueue(directory, atomic)

    def start(self, *arguments):
        return self.database.start("--queues=default", *POOLS[self.pool], *arguments).wait_ready()

    def hurry_to(self, row):
        (link := self.database.beside / "new").symlink_to(str(row))
        link.replace(self.database.beside / "quick")

    def run_to(self, row):
        self.hurry_to(row)
        visits = f"SELECT delivery_count FROM worker_app_effect WHERE id = {row}"
        wait_until(lambda: self.database.scalar(visits), f"row {row}", seconds=300)

    def finish(self):
        self.hurry_to(10**9)
        self.database.wait_empty(seconds=300)
        self.result.refresh()
        assert self.result.status == "SUCCESSFUL"

    def rows_where(self, condition):
        rows = f"SELECT id FROM worker_app_effect WHERE delivery_count {condition} ORDER BY id"
        return [id for (id,) in self.database.rows(rows)]

    def wait_state(self, state):
        wait_until(lambda: Message.objects.get().state == state, f"the call to be {state}")

    def assert_waits_for_free(self):
        message, done = Message.objects.get(), len(self.rows_where("> 0"))
        assert (message.state, message.delivery_count, message.errors) == ("active", 0, [])
        assert f'"finished": {done},' in message.properties["mqlite.position"]


@pytest.fixture
def backfill(database):
    database.queue("default", backoff_base=0)
    with override_settings(DATABASE_ROUTERS=[WorkerRouter()]):
        yield Backfill(database)


@each_pool
def test_term_stops_between_two_items_at_once(backfill, pool):
    backfill.enqueue(1_000, pool, max_attempts=1)
    worker = backfill.start("--shutdown-timeout=600")
    backfill.run_to(20)

    worker.stop()

    backfill.assert_waits_for_free()
    backfill.start()
    backfill.finish()
    assert backfill.rows_where("<> 1") == []


@each_pool
def test_item_that_outlasts_the_shutdown_costs_no_attempt(backfill, database, pool):
    backfill.enqueue(30, pool, max_attempts=1)
    backfill.hurry_to(30)
    (hang := database.beside / "hang-20").touch()
    worker = backfill.start("--shutdown-timeout=0")
    wait_until((database.beside / "hanging").exists, "the item to hang")

    worker.stop()

    backfill.assert_waits_for_free()
    hang.unlink()
    backfill.start()
    backfill.finish()
    assert backfill.rows_where("<> 1") == []


@each_pool
def test_discard_stops_between_two_items(backfill, database, pool):
    backfill.enqueue(1_000, pool)
    worker = backfill.start()
    backfill.run_to(20)

    backfill.result.discard()
    worker.wait_said("was taken from this worker")
    worker.stop()
    assert len(backfill.rows_where("= 0")) > 500

    DeadLetter.objects.all().retry(discarded=True)
    backfill.start()
    backfill.finish()
    assert backfill.rows_where("<> 1") == []


@contextmanager
def site_writes():
    """Write throughout the block, as requests do; yield a list of the seconds that each took."""
    has_ended, seconds = Event(), []

    def write():
        try:
            while not has_ended.wait(0.02):
                started = time.monotonic()
                execute(connections[ALIAS], "UPDATE worker_app_effect SET pid = 1 WHERE id = 1")
                seconds.append(time.monotonic() - started)
        finally:
            connections.close_all()

    with ThreadPoolExecutor(1) as thread:
        writer = thread.submit(write)
        try:
            yield seconds
        finally:
            has_ended.set()
        writer.result()


@pytest.mark.parametrize("atomic", [False, True], ids=["plain", "atomic"])
@pytest.mark.parametrize("rows", [2_000, pytest.param(100_000, marks=pytest.mark.exhaustive)])
def test_loop_survives_deployments_kills_a_pause_and_a_bad_row(backfill, database, rows, atomic):
    backfill.enqueue(rows, atomic=atomic, max_attempts=4)
    (bad := database.beside / f"bad-{rows - 10}").touch()
    unsaved = []

    with site_writes() as writes:
        worker = backfill.start()
        for step, event in enumerate(
            ["term", "term", "kill", "term", "pause", "kill", "term", "term"], 1
        ):
            backfill.run_to(rows * step // 10)
            if event == "pause":
                Queue.objects.get(name="default").pause()
                backfill.wait_state("active")
                Queue.objects.get(name="default").resume()
                continue
            if event == "term":
                worker.stop()
            else:
                worker.kill()
                saved = int(Message.objects.get().progress["text"].split()[0])
                unsaved += [row for row in backfill.rows_where("> 0") if row > saved]
                database.expire_leases()
            worker = backfill.start()
        backfill.hurry_to(rows)
        wait_until(DeadLetter.objects.exists, "the bad row", seconds=300)
        bad.unlink()
        DeadLetter.objects.all().retry()
        backfill.finish()

    assert backfill.rows_where("= 0") == []
    assert backfill.rows_where("> 1") == ([] if atomic else unsaved)
    assert len(writes) > 100
