"""Real workers on the benchmark's database."""

import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from subprocess import Popen
from threading import Event
from typing import Any

from django.db import connection

ROOT = Path(__file__).resolve().parent.parent


@contextmanager
def running_worker(*arguments: str, quiet: bool = True) -> Iterator[Popen[str]]:
    """Run `manage.py runworker` with these arguments; terminate it after the block."""
    with Popen(
        [sys.executable, "-m", "django", "runworker", "--skip-checks", *arguments],
        cwd=ROOT,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL if quiet else subprocess.PIPE,
        text=True,
    ) as worker:
        try:
            yield worker
        finally:
            worker.terminate()
            try:
                worker.wait(60)
            except subprocess.TimeoutExpired:
                worker.kill()


@contextmanager
def running_broker(**environment: str) -> Iterator[int]:
    """Run `manage.py runbroker`; yield its port.

    Its log is written as by default, to nowhere.
    """
    port = free_port()
    with Popen(
        [sys.executable, "-m", "django", "runbroker", "--skip-checks", f"--port={port}"],
        cwd=ROOT,
        env={**os.environ, "MQLITE_BENCHMARK_LOG_LEVEL": "NOTSET", **environment},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    ) as server:
        try:
            wait_until(lambda: is_listening(port), server)
            yield port
        finally:
            server.terminate()
            server.wait(60)


def count_workers() -> int:
    """Return the number of registered workers, with SQL that suits every revision."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT count(*) FROM mqlite_meta WHERE key LIKE 'worker:%'")
        return int(cursor.fetchall()[0][0])


def free_port() -> int:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return int(listener.getsockname()[1])


def is_listening(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


def wait_until[T](condition: Callable[[], T], worker: Popen[Any] | None = None) -> T:
    """Return the first true result; raise RuntimeError after a timeout or if the worker ends."""
    deadline = time.monotonic() + 120
    while not (result := condition()):
        has_ended = worker is not None and worker.poll() is not None
        if has_ended or time.monotonic() > deadline:
            raise RuntimeError("the worker has ended or timed out")
        Event().wait(0.002)
    return result
