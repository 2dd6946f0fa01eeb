"""A worker beside an old transaction, which runs step by step on the test's clock."""

from django.db import connection

from django_mqlite.worker.claiming import consumer
from django_mqlite.worker.options import WorkerOptions
from django_mqlite.worker.shutdown import Shutdown
from django_mqlite.worker.upkeep import reaper
from tests.integration.worker.claiming.test_consumer import FakePool
from tests.support.engines import execute

DEAD = 600
"""The messages that pass_messages() leaves in the indexes; conftest.py scales the limits to it."""

RESCAN = 10
"""More seconds than a worker takes to start from the beginning again after DEAD entries."""

INSERT = """
    INSERT INTO mqlite_messages (queue, state, priority, visible_at, enqueued_at, expires_at, body)
    SELECT %(queue)s, 'scheduled', %(priority)s, %(now)s, %(now)s, %(now)s, ''
      FROM generate_series(1, %(count)s)
"""
PASS = (
    "UPDATE mqlite_messages SET state = 'active' WHERE body = ''",
    """UPDATE mqlite_messages SET state = 'locked', lock_token = 'token', locked_until = %(now)s
        WHERE body = ''""",
    "DELETE FROM mqlite_messages WHERE body = ''",
)


def pass_messages(queue="jobs", *, priority=0, count=DEAD):
    """Leave the index entries of messages that were scheduled, claimed and completed long ago."""
    for sql in (INSERT, *PASS):
        execute(connection, sql, {"queue": queue, "priority": priority, "count": count, "now": 1})


class Worker:
    """A consumer with four threads whose handlers end when the test says so."""

    def __init__(self, wakeup, *, reaps=False, **options):
        self.pool = FakePool(threads=4)
        self.consumer = consumer.Consumer(
            WorkerOptions(**{"using": "default", "queues": ("jobs",), "threads": 4, **options}),
            {},
            pool=self.pool,
            wakeup=wakeup,
            shutdown=Shutdown(),
            reaper=reaper.Reaper("default") if reaps else None,
        )

    def claim(self):
        """Poll until the worker would wait; return the running messages."""
        for _ in range(20):
            if self.consumer.poll() > 0:
                return list(self.pool.running)
        raise AssertionError("the worker never waits")

    def step(self, error=None):
        """End the running handlers and claim; return the data of the new messages."""
        for message in self.pool.running:
            self.pool.end(message, error)
        return [message.data for message in self.claim()]

    def drain(self):
        """Handle messages until the worker finds none; return their data."""
        return [data for batch in iter(self.step, []) for data in batch]
