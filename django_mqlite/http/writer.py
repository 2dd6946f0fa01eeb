"""The writer: one thread that commits the writes of many requests together.

A commit waits for the disk, so requests that arrive during one commit share the next. Each is one
verb, which leaves nothing behind if it fails, and is answered only after the commit.
"""

import time
from collections.abc import Callable, Sequence
from queue import Empty, SimpleQueue
from threading import Thread
from typing import Any

from django.db import Error, connections

from ..guard import get_logger
from ..transactions import (
    TransactionConflict,
    can_commit,
    close_broken_connection,
    group_commit,
    service_connection,
)
from ..verbs.base import runs_foreign_code

logger = get_logger("django_mqlite.http")

MAX_GROUP = 128
MAX_GROUP_SECONDS = 0.05
"""The limits of a group, because other processes wait for the write lock meanwhile."""

LOCK_TIMEOUT = 0.05
"""Seconds that the writer waits for a lock on PostgreSQL, because all requests wait meanwhile."""

CHECK_AFTER = 1.0
"""Idle seconds after which the connection is checked, because the server may have restarted."""


class Job:
    """A write, and its result or its error once it has been committed."""

    __slots__ = ("call", "canceled", "error", "future", "result")

    def __init__(self, call: Callable[[], Any], future: Any) -> None:
        self.call = call
        self.future = future
        self.canceled = False
        self.result: Any = None
        self.error: Exception | None = None

    def run(self) -> None:
        """Call the write, in a transaction of its own or in the open one."""
        self.result = self.error = None
        try:
            self.result = self.call()
        except Exception as error:  # noqa: BLE001 - the answer of this request only
            self.error = error


class Writer:
    """Run jobs in one thread on one connection. `deliver` gets the jobs of each commit."""

    def __init__(self, using: str, deliver: Callable[[Sequence[Job]], None]) -> None:
        self._using = using
        self._deliver = deliver
        self._jobs: SimpleQueue[Job | None] = SimpleQueue()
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
                while (job := self._jobs.get()) is not None:
                    if time.monotonic() - used_at > CHECK_AFTER:
                        close_broken_connection(self._using)
                    self._deliver(self._commit(job))
                    used_at = time.monotonic()
        finally:
            connections.close_all()

    def _commit(self, first: Job) -> list[Job]:
        """Run the first job and those that have arrived since; return them after the commit."""
        jobs = [first]
        if self._jobs.empty() or runs_foreign_code():
            _run_alone(self._using, jobs)
            return jobs
        is_open = False
        try:
            with group_commit(self._using):
                is_open = True
                self._run_group(jobs)
        except Exception as error:  # noqa: BLE001 - the answer of every request
            # Of a commit whose connection has ended, nobody knows whether it has happened.
            is_lost = close_broken_connection(self._using)
            if is_open and not is_lost:
                logger.warning("a group of writes is repeated one by one: %s", error)
                _run_alone(self._using, jobs)
            else:
                jobs += [] if is_open else self._waiting()
                for job in jobs:
                    job.error = error
        return jobs

    def _run_group(self, jobs: list[Job]) -> None:
        """Run the job in the list, and add and run those that wait."""
        ends_at = time.monotonic() + MAX_GROUP_SECONDS
        job: Job | None = jobs[0]
        while job is not None:
            if not job.canceled:
                self._run_in_group(job)
            if len(jobs) == MAX_GROUP or time.monotonic() > ends_at:
                return
            job = self._next()
            if job is not None:
                jobs.append(job)

    def _run_in_group(self, job: Job) -> None:
        """Run the job; raise its error if the group cannot commit, or is part of a deadlock."""
        job.run()
        if job.error is not None and (
            isinstance(job.error, TransactionConflict) or not can_commit(self._using)
        ):
            raise job.error

    def _waiting(self) -> list[Job]:
        """Return the jobs that wait; without the write lock, none of them would succeed sooner."""
        jobs = []
        while (job := self._next()) is not None:
            jobs.append(job)
        return jobs

    def _next(self) -> Job | None:
        try:
            job = self._jobs.get_nowait()
        except Empty:
            return None
        if job is None:
            self._jobs.put(None)  # the thread ends after this group
        return job


def _run_alone(using: str, jobs: Sequence[Job]) -> None:
    for job in jobs:
        if not job.canceled:
            job.run()
            if isinstance(job.error, Error):
                close_broken_connection(using)
