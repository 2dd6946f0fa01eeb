"""The writer: one thread that commits the writes of many requests together.

A commit waits for the disk, so requests that arrive during one commit share the next. Each is one
operation, which leaves nothing behind if it fails, and is answered only after the commit.
Consecutive jobs with the same `merge` also share one operation. If the project runs code when a
message is read (from_db(), or receivers of post_init), each request has its own transaction.
"""

import time
from asyncio import Future
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import chain
from queue import SimpleQueue
from threading import Thread
from typing import Any, NamedTuple

from django.db import Error, connections

from ..libsql import OutcomeUnknown
from ..queue.support.base import runs_foreign_code
from ..transactions import (
    TransactionConflict,
    can_commit,
    close_broken_connection,
    group_commit,
    service_connection,
)
from ..transactions.outages import may_have_committed
from ..utils.foreign_code import get_logger

logger = get_logger("django_mqlite.http")

MAX_GROUP = 128
MAX_GROUP_SECONDS = 0.05
"""The limits of a group, because other processes wait for the write lock meanwhile."""

LOCK_TIMEOUT = 0.05
"""Seconds that the writer waits for a lock on PostgreSQL, because all requests wait meanwhile."""

CHECK_AFTER = 1.0
"""Idle seconds after which the connection is checked, because the server may have restarted."""


class Merge(NamedTuple):
    """A way to do the writes of several jobs in one call.

    `run` takes their items and returns a result for each: None for one that it has not written,
    which its owner has to submit again without a merge.
    """

    run: Callable[[list[Any]], Sequence[object]]
    queue: str


@dataclass(slots=True, eq=False)
class Job:
    """A write, and its result or its error once it has been committed."""

    call: Callable[[], object]
    future: Future[Any]
    merge: Merge | None = None
    item: object = None
    canceled: bool = False
    result: object = None
    error: Exception | None = None


type Batch = list[Job]
"""Jobs that run in one call: a single one, or several with the same merge."""


class Writer:
    """Run jobs in one thread on one connection. `deliver` gets the jobs of each commit."""

    def __init__(self, using: str, deliver: Callable[[Sequence[Job]], None]) -> None:
        self._using = using
        self._deliver = deliver
        self._jobs: SimpleQueue[Job | None] = SimpleQueue()
        self._taken: deque[Job | None] = deque()
        self._thread = Thread(target=self._run, name="mqlite-http-writer", daemon=True)
        self._thread.start()

    def submit(self, job: Job) -> None:
        """Run the job soon; jobs are started in the order in which they are submitted."""
        self._jobs.put(job)

    def close(self) -> None:
        """Run what was submitted, then end the thread."""
        self._jobs.put(None)
        self._thread.join()

    def _run(self) -> None:
        try:
            with service_connection(self._using, lock_timeout=LOCK_TIMEOUT):
                used_at = time.monotonic()
                while batch := self._next(wait=True):
                    if time.monotonic() - used_at > CHECK_AFTER:
                        close_broken_connection(self._using)
                    self._deliver(list(chain.from_iterable(self._commit(batch))))
                    used_at = time.monotonic()
        finally:
            connections.close_all()

    def _commit(self, first: Batch) -> list[Batch]:
        """Run the first batch and those that have arrived since; return them after the commit."""
        batches = [first]
        if not self._taken or runs_foreign_code():
            self._run_alone(batches)
            return batches
        connection = connections[self._using]
        is_open, committer = False, None
        try:
            with group_commit(self._using):
                is_open = True
                self._run_group(batches)
                committer = connection.connection
        except Exception as error:  # noqa: BLE001 - the answer of every request
            # Of a commit whose connection has ended, nobody knows whether it has happened.
            is_lost = close_broken_connection(self._using) or isinstance(error, OutcomeUnknown)
            if committer not in (None, connection.connection):  # atomic() has reconnected
                is_lost = is_lost or may_have_committed(error)
            if is_open and not is_lost:
                logger.warning("a group of writes is repeated one by one: %s", error)
                self._run_alone(batches)
                return batches
            if not is_open:  # without the write lock, the queued jobs would fail as well
                batches += iter(self._next, [])
            for job in chain.from_iterable(batches):
                job.error = error
        return batches

    def _run_group(self, batches: list[Batch]) -> None:
        """Run the batch in the list, then add and run the queued ones.

        Raises the error of a batch if the group cannot commit, or is part of a deadlock.
        """
        ends_at = time.monotonic() + MAX_GROUP_SECONDS
        while True:
            error = _run_batch(batches[-1])
            if error is not None and (
                isinstance(error, TransactionConflict) or not can_commit(self._using)
            ):
                raise error
            is_full = len(batches) == MAX_GROUP or time.monotonic() > ends_at
            if is_full or not (batch := self._next()):
                return
            batches.append(batch)

    def _run_alone(self, batches: Sequence[Batch]) -> None:
        for batch in batches:
            if isinstance(_run_batch(batch), Error):
                close_broken_connection(self._using)

    def _next(self, *, wait: bool = False) -> Batch:
        """Return the next batch; [] if there is none, or if the thread has to end."""
        taken = self._taken
        while (wait and not taken) or not self._jobs.empty():
            taken.append(self._jobs.get())
        batch: Batch = []
        while taken and (job := taken[0]) is not None and len(batch) < MAX_GROUP:
            if batch and (job.merge is None or job.merge != batch[0].merge):
                break
            batch.append(job)
            taken.popleft()
        return batch


def _run_batch(batch: Batch) -> Exception | None:
    """Run the jobs, in a transaction of their own or in the open one; return their error."""
    jobs = [job for job in batch if not job.canceled]
    try:
        if len(jobs) > 1 and (merge := jobs[0].merge):
            results = merge.run([job.item for job in jobs])
        else:
            results = [job.call() for job in jobs]
    except Exception as error:  # noqa: BLE001 - the answer of these requests only
        for job in jobs:
            job.result, job.error = None, error
        return error
    for job, result in zip(jobs, results, strict=True):
        job.result, job.error = result, None
    return None
