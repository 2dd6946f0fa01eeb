"""PgQueuer on asyncpg, with its default, durable tables. `pgq run` uses uvloop.

The worker has a pool, so that it stores completions while it claims. With the single connection
of PgQueuer's README, it is slower.
"""

import asyncio
from contextlib import asynccontextmanager

import asyncpg
import uvloop
from pgqueuer import PgQueuer
from pgqueuer.db import AsyncpgDriver
from pgqueuer.queries import Queries
from starts import BODY, record_start

PAYLOAD = BODY.encode()


@asynccontextmanager
async def create_worker():
    worker = PgQueuer.from_asyncpg_pool(await asyncpg.create_pool())

    @worker.entrypoint("noop")
    async def noop(job):
        record_start()

    yield worker


class Jobs:
    """The default batch size, which is 10."""

    worker = "pgqueuer run with_pgqueuer:create_worker"

    def __init__(self):
        self.run = asyncio.Runner(loop_factory=uvloop.new_event_loop).run
        self.connection = self.run(asyncpg.connect())
        self.queries = Queries(AsyncpgDriver(self.connection))
        self.run(self.queries.install())

    def fill(self, count):
        self.run(self.queries.enqueue(["noop"] * count, [PAYLOAD] * count, [0] * count))

    def count_unfinished(self):
        return self.run(self.connection.fetchval("SELECT count(*) FROM pgqueuer"))

    def durability(self):
        return "synchronous_commit=" + self.run(self.connection.fetchval("SHOW synchronous_commit"))
