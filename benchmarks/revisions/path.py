"""Which functions of the package does a plain task enter, from its enqueue to its settle?

A default worker runs in this process, and a thread enqueues one task at a time. The calls of all
threads are counted, less those of the idle worker in as much time. A function is on the path if a
call for most tasks remains. Lambdas, generator expressions and properties count as functions.
"""

import os
import signal
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import redirect_stdout
from functools import partial
from io import StringIO
from pathlib import Path
from textwrap import fill
from types import CodeType

from django.core.management import call_command
from django.db import connection

import django_mqlite
from benchmarks.handlers import nothing
from benchmarks.measure import Row
from benchmarks.processes import count_workers, wait_until

PACKAGE = Path(django_mqlite.__file__).parent
TASKS = 60
PAUSE = 0.05
"""Seconds between two tasks, in which the worker settles the first and becomes idle."""

TOOL = sys.monitoring.PROFILER_ID
START = sys.monitoring.events.PY_START


def run() -> list[Row]:
    sys.monitoring.use_tool_id(TOOL, "path")
    with ThreadPoolExecutor(1) as producer, redirect_stdout(StringIO()):
        path = producer.submit(find_path)
        path.add_done_callback(lambda _: os.kill(os.getpid(), signal.SIGTERM))
        call_command("runworker")
    return as_rows(path.result())


def find_path() -> set[CodeType]:
    wait_until(count_workers)
    run_tasks(10)  # the first tasks create the queue, threads and connections
    started = time.monotonic()
    busy = count_calls(partial(run_tasks, TASKS))
    idle = count_calls(partial(time.sleep, time.monotonic() - started))
    if unfinished := count_unfinished():
        raise RuntimeError(f"{unfinished} tasks have not succeeded.")
    connection.close()
    return {code for code, calls in (busy - idle).items() if calls > TASKS / 2}


def run_tasks(count: int) -> None:
    for _ in range(count):
        nothing.enqueue()
        time.sleep(PAUSE)


def count_unfinished() -> int:
    with connection.cursor() as cursor:
        cursor.execute("SELECT count(*) FROM mqlite_messages WHERE state <> 'completed'")
        return int(cursor.fetchall()[0][0])


def count_calls(action: Callable[[], None]) -> Counter[CodeType]:
    """Return how often the threads enter each function of the package during the action."""
    calls = []

    def record(code: CodeType, _offset: int) -> object:
        if not code.co_filename.startswith(f"{PACKAGE}{os.sep}"):
            return sys.monitoring.DISABLE
        return calls.append(code)

    sys.monitoring.register_callback(TOOL, START, record)
    sys.monitoring.set_events(TOOL, START)
    action()
    sys.monitoring.set_events(TOOL, 0)
    return Counter(calls)


def as_rows(path: set[CodeType]) -> list[Row]:
    files = defaultdict(list)
    for code in sorted(path, key=lambda code: (code.co_filename, code.co_firstlineno)):
        files[Path(code.co_filename).relative_to(PACKAGE).as_posix()].append(code.co_qualname)
    rows = [
        {"name": file, "functions": len(names), "names": fill(" ".join(names), 60)}
        for file, names in files.items()
    ]
    return [*rows, {"name": f"{len(files)} files", "functions": len(path), "names": ""}]
