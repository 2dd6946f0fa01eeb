"""One side of `instructions`: runs each operation, and prints its number of messages and name."""
# ruff: noqa: PLC0415 - nothing of Django before the environment names the file

import gc
import os
import subprocess
import sys
from collections.abc import Callable
from contextlib import redirect_stdout
from functools import partial
from io import StringIO
from pathlib import Path
from tempfile import TemporaryDirectory

import django_mqlite
from benchmarks.__main__ import prepare

BODY = b"x" * 256
START = "start and stop a worker"


def repeat(operation: Callable[[], object], times: int) -> None:
    for _ in range(times):
        operation()


def operations(count: int) -> dict[str, Callable[[], object]]:
    """Return operations on `count` messages each. They leave the queues empty."""
    from django.core.management import call_command

    from benchmarks.handlers import nothing
    from benchmarks.workers.worker import claim_and_complete
    from django_mqlite import enqueue, enqueue_many

    def work(queue: str) -> None:
        with redirect_stdout(StringIO()):
            call_command("runworker", "--burst", "--no-reaper", "--threads=1", f"--queues={queue}")

    return {
        START: partial(work, "noop"),
        "enqueue a message": partial(repeat, partial(enqueue, "noop", BODY), count),
        "a worker of 1 thread": partial(work, "noop"),
        "enqueue a task": partial(repeat, nothing.enqueue, count),
        "a worker of 1 thread, tasks": partial(work, "default"),
        "enqueue messages by 64": partial(
            repeat, partial(enqueue_many, "noop", [BODY] * 64), count // 64
        ),
        "claim and complete by 64": partial(
            repeat, partial(claim_and_complete, "noop", 64), count // 64
        ),
    }


def main(count: int) -> None:
    from django_mqlite.models import Queue

    for queue in ("default", "noop"):
        Queue.objects.create_queue(queue)
    for operation in operations(64).values():  # imports and caches
        operation()
    gc.disable()  # a collection would fall into any of the operations
    sys.setswitchinterval(60)  # threads switch only when they wait, however slowly they run
    command = ["vgdb", f"--pid={os.getpid()}", "instrumentation", "on"]
    subprocess.run(command, capture_output=True, check=True)
    for name, operation in operations(count).items():
        os.getloadavg()
        operation()
        os.getloadavg()
        print(1 if name == START else count, name)


if __name__ == "__main__":
    if Path(django_mqlite.__file__).parent.parent != Path.cwd():
        raise SystemExit(f"{django_mqlite.__file__} is not the revision in {Path.cwd()}.")
    with TemporaryDirectory(prefix="mqlite-benchmark-") as directory:
        prepare(directory)
        main(192)
