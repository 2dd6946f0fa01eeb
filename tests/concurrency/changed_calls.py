"""A task that records its runs in a file, and whether one ran beside another of its group."""

import os
import time
from pathlib import Path

from django.tasks import task

from django_mqlite import Reject

DIRECTORY = "MQLITE_TEST_RECORDS"


@task()
def step(number: int, group: str | None) -> None:
    """Work for a moment. One call in seven fails in its first run."""
    import fcntl  # noqa: PLC0415 - not on Windows

    directory = Path(os.environ[DIRECTORY])
    with (directory / f"lock-{group or number}").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            record("overlapped", number)
        record("started", number)
        time.sleep(number % 5 / 100)
        if number % 7 == 0 and not (marker := directory / f"failed-{number}").exists():
            record("failed", number)
            marker.touch()
            raise Reject("Once")
        record("succeeded", number)


def record(event: str, number: int) -> None:
    with Path(os.environ[DIRECTORY], "events").open("a") as events:
        events.write(f"{event} {number}\n")
