"""A worker's real main loop and executor in the test's thread, one step at a time."""

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from django_mqlite.transactions.notifier import postgresql
from django_mqlite.utils.foreign_code import run_guarded
from django_mqlite.worker.claiming import (
    consumer,
    list_queues,
    pending_settles,
    queue_choice,
    upkeep,
)
from django_mqlite.worker.options import WorkerOptions
from django_mqlite.worker.running.executor import Executor
from django_mqlite.worker.running.thread_pool import ThreadPool
from django_mqlite.worker.shutdown import Shutdown


class SteppedWorker:
    """A worker without a reaper or a notifier, so only its own actions lead to a claim."""

    def __init__(self, *queues, threads=8, handlers=None, entry=None, **options):
        executor = Executor(handlers=handlers or {}, using="default")
        self.pool = ThreadPool(
            executor.plan_of,
            threads=threads,
            on_finished=lambda: None,
            loop=SimpleNamespace(),  # only its presence matters to handlers that are not async
            in_main_thread=True,
        )
        self.pool._commit_in_batch = None  # no loop runs while a handler does
        self.consumer = consumer.Consumer(
            WorkerOptions(using="default", queues=queues, threads=threads, **options),
            handlers or {},
            pool=self.pool,
            wakeup=SimpleNamespace(poll_interval=1),
            shutdown=Shutdown(),
            entry=entry,
        )

    @property
    def claimed(self) -> list[str]:
        return [message.subject for message in self.pool.running]

    def poll(self) -> None:
        self.consumer._queues.expect_messages()  # SQLite reports only the commits of others
        self.consumer.poll()
        self.pool.signals.send(run_guarded)

    def run_handlers(self) -> None:
        self.pool._run_waiting()

    def step(self) -> None:
        """Run the claimed messages, then settle and claim once."""
        self.run_handlers()
        self.poll()


@pytest.fixture
def make_worker(clock, monkeypatch):
    """Make a worker that has made its first claim."""
    time = SimpleNamespace(monotonic=lambda: clock.now_ms() / 1_000)
    for module in (consumer, list_queues, pending_settles, queue_choice, upkeep):
        monkeypatch.setattr(module, "time", time)
    monkeypatch.setattr(postgresql, "_awaited_until", {})  # an earlier test may have waited

    def make(*queues, **options):
        worker = SteppedWorker(*queues, **options)
        worker.poll()
        return worker

    return make


@contextmanager
def counted_statements(*, sqlite: int, postgresql: int) -> Iterator[None]:
    """Assert the number of statements in the block, with BEGIN, COMMIT and NOTIFY."""
    log, texts = connection.queries_log, []

    class Log(deque):
        """A query log that the start of a delivery cannot clear."""

        def append(self, query):
            # Only a test's clock has to be passed to the server.
            if "set_config('mqlite.now'" not in query["sql"]:
                texts.append(" ".join(query["sql"].split())[:70])

    connection.queries_log = Log()
    try:
        with CaptureQueriesContext(connection):
            yield
    finally:
        connection.queries_log = log
    expected = sqlite if connection.vendor == "sqlite" else postgresql
    assert len(texts) == expected, "\n".join([str(len(texts)), *texts])
