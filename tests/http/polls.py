"""Long polls that a test can wait for, and that do not end by themselves."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from django_mqlite.http.long_polls import Polls, Waiter
from django_mqlite.http.rpcs import receive
from tests.support.waiting import wait_until

ENDLESS_MS = 3_600_000
"""A wait that outlasts the patience of the tests, so that a poll that is not woken fails."""

OBSERVED = {"MQLITE_TEST_WSGI_WAIT": "3600"}
"""The environment in which a real server calls observe_polls()."""


def observe_polls(patch: Callable[[Any, str, Any], None], log: Callable[[str], None]) -> None:
    """Allow endless polls, and log when a request starts and stops to wait."""
    waiting = Polls.waiting

    @contextmanager
    def logged(polls: Polls, queue: str, wake: Callable[[], None]) -> Iterator[Waiter]:
        with waiting(polls, queue, wake) as waiter:
            log(f"poll of {queue} started")
            yield waiter
        log(f"poll of {queue} ended")

    patch(Polls, "waiting", logged)
    patch(receive, "MAX_WAIT_MS", ENDLESS_MS)


def count_polls(server: Any, queue: str, event: str = "started") -> int:
    """Count the polls of the queue that have "started" or "ended"; each Receive is one."""
    return server.output.count(f"poll of {queue} {event}")


def wait_for_polls(server: Any, queue: str, event: str = "started", count: int = 1) -> None:
    wait_until(lambda: count_polls(server, queue, event) >= count, f"{count} polls: {event}")
