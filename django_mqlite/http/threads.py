"""The threads in which the ASGI broker runs RPCs, and the choice of one for each request."""

import asyncio
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any

from django.db import OperationalError, connections, reset_queries

from ..transactions import is_lock_timeout, service_connection
from .limits import BULK, count_items
from .long_polls import Polls
from .metrics import process_counts
from .rpcs.context import Context
from .rpcs.send import Postponed, can_send_together, send_together
from .rpcs.services import Rpc
from .writer import Job, Merge, Writer

READERS = 4


class Threads:
    """The threads of the broker for one event loop."""

    def __init__(self, using: str) -> None:
        self.loop = asyncio.get_running_loop()
        self.polls = Polls(using)
        self.polls_ended: asyncio.Future[None] = self.loop.create_future()
        """Canceled by end_polls(), which wakes the requests that wait for results."""
        self._using = using
        self._writer = Writer(using, self._deliver)
        self._readers = ThreadPoolExecutor(READERS, thread_name_prefix="mqlite-http-reader")
        self._slow = ThreadPoolExecutor(READERS, thread_name_prefix="mqlite-http-slow")
        self._filters = ThreadPoolExecutor(READERS, thread_name_prefix="mqlite-http-filter")
        self._waiters = ThreadPoolExecutor(READERS, thread_name_prefix="mqlite-http-waiter")

    async def run(self, rpc: Rpc, request: Any, context: Context) -> Any:
        """Run the RPC in its threads, and return its response.

        Long work and filters have their own threads, so that they delay neither reads nor writes.
        """
        call = partial(rpc.call, request, context)
        if rpc.threads == "read":
            return await self.read(call)
        if rpc.threads == "slow" or count_items(request) > BULK:
            return await self._run_in(self._slow, call)
        context.shares_writer = True
        merge = Merge(send_together, request.queue) if can_send_together(request, context) else None
        while True:
            try:
                if (response := await self.write(call, merge, (request, context))) is not None:
                    return response
            except Postponed as postponed:
                if postponed.prepare is None:
                    context.shares_writer = False
                    return await self._run_in(self._slow, call)
                await self.loop.run_in_executor(self._filters, postponed.prepare)
            merge = None

    async def write(
        self, call: Callable[[], Any], merge: Merge | None = None, item: object = None
    ) -> Any:
        """Run a short write, which may share its commit with others."""
        job = Job(call, self.loop.create_future(), merge, item)
        self._writer.submit(job)
        try:
            return await job.future
        except asyncio.CancelledError:
            job.canceled = True
            raise
        except OperationalError as error:
            if not is_lock_timeout(error):
                raise
        return await self.loop.run_in_executor(self._waiters, self._write_alone, call)

    def _write_alone[T](self, call: Callable[[], T]) -> T:
        """Repeat a write that has to wait for another transaction, without delaying the writer."""
        with service_connection(self._using):
            return _closing(self._using, call)

    async def read[T](self, call: Callable[[], T]) -> T:
        """Run a read on a connection of its own."""
        return await self._run_in(self._readers, call)

    async def _run_in[T](self, pool: ThreadPoolExecutor, call: Callable[[], T]) -> T:
        return await self.loop.run_in_executor(pool, _closing, self._using, call)

    def end_polls(self) -> None:
        """End all current and future waits. Any thread may call this."""
        self.polls.close()
        with suppress(RuntimeError):  # the loop is closed
            self.loop.call_soon_threadsafe(self.polls_ended.cancel)

    def close(self) -> None:
        """End polls, finish what was submitted, and end the threads."""
        self.end_polls()
        self._writer.close()
        for pool in (self._slow, self._filters, self._waiters):
            pool.shutdown()
        write_counts = partial(process_counts.completions.write, self._using)
        self._readers.submit(_closing, self._using, write_counts)
        self._readers.shutdown()

    def _deliver(self, jobs: Sequence[Job]) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self.loop.call_soon_threadsafe(_resolve, jobs)


def _resolve(jobs: Sequence[Job]) -> None:
    for job in jobs:
        if job.future.done():
            continue
        if job.error is None:
            job.future.set_result(job.result)
        else:
            job.future.set_exception(job.error)


def _closing[T](using: str, call: Callable[[], T]) -> T:
    try:
        return call()
    finally:
        reset_queries()  # with DEBUG, Django keeps 9,000 queries
        connections[using].close()
