"""The job of every contender: count its start in memory that the measuring process can read.

A job makes no system call and keeps the GIL. Each process maps a file of its own.
A real task counts itself after its commit, so that its time is that of its effect.
Lists are timed from the start of the first, because several lists may end at nearly the same time.
"""

import mmap
import os
import struct
import time
from contextlib import contextmanager
from pathlib import Path
from threading import Lock
from typing import NamedTuple

BODY = "x" * 256
DIRECTORY = Path(os.environ["PEER_DIRECTORY"])
LAYOUT = struct.Struct("dddd")
"""The fields of `Starts`, and the number of lists."""
COUNTING = Lock()


class Starts(NamedTuple):
    """The number of started jobs, and the monotonic times of the first and the last start."""

    count: float
    first: float
    last: float


def map_file():
    global shared
    with open(DIRECTORY / f"{os.getpid()}.starts", "w+b") as file:
        file.truncate(LAYOUT.size)
        shared = memoryview(mmap.mmap(file.fileno(), 0)).cast("d")


def record_start():
    with COUNTING:
        shared[2] = time.monotonic()
        shared[1] = shared[1] or shared[2]
        shared[0] += 1


@contextmanager
def record_list(items):
    """Count the items as jobs when the block has ended."""
    with COUNTING:
        shared[1] = shared[1] or time.monotonic()
    yield
    with COUNTING:
        shared[2] = time.monotonic()
        shared[3] += 1
        shared[0] += len(items)


def read_files():
    contents = (path.read_bytes() for path in DIRECTORY.glob("*.starts"))
    return [LAYOUT.unpack(content) for content in contents if content]


def count_lists():
    return sum(lists for *_, lists in read_files())


def read_starts():
    """Return the starts of all processes."""
    processes = [Starts(*fields) for *fields, _ in read_files()]
    return Starts(
        count=sum(starts.count for starts in processes),
        first=min((starts.first for starts in processes if starts.count), default=0.0),
        last=max(starts.last for starts in processes),
    )


map_file()
os.register_at_fork(after_in_child=map_file)
