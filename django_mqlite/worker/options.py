"""The options of a worker."""

import fnmatch
import os
import secrets
import socket
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

DEFAULT_THREADS = 8
MAX_THREADS = 1_000
"""Each thread has its own connection, with three open files; coroutines share the slots."""
MAX_PROCESSES = 256
MAX_PREFETCH = 1_000
SHUTDOWN_TIMEOUT = 25.0
"""Leaves time to return the running tasks before Heroku and Kubernetes send KILL, after 30 s."""


def worker_name() -> str:
    """Return the name of a worker: host, pid, and a random part in case the pid is reused."""
    return f"{socket.gethostname()}:{os.getpid()}:{secrets.token_hex(2)}"


@dataclass(frozen=True, slots=True)
class QueueSelection:
    """The names and patterns of --queues and --exclude."""

    included: tuple[str, ...]
    excluded: tuple[str, ...]

    def among(self, names: Collection[str]) -> list[str]:
        """Return the selected names in alphabetical order."""
        selected = {name for pattern in self.included for name in fnmatch.filter(names, pattern)}
        left_out = {name for pattern in self.excluded for name in fnmatch.filter(names, pattern)}
        return sorted(selected - left_out)


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerOptions:
    """The options of `runworker`; times are in seconds.

    Queues are served strictly in order or, if `round_robin` is true, in rotation.
    Handlers run in `children` processes, or if that is 0, in the worker's own. The threads and the
    limits apply to each such process; with `in_main_thread`, it runs one handler at a time there.
    `queue_threads` reserves some of the `threads` for single queues; the others share the rest.
    `prefetch` is the number of messages that the whole worker may claim beyond its free slots.
    `dormant_queues` are served too, once a task is next in them, and so are the queues in
    `selection` that an extension creates later.
    An `embedded` worker runs in another program, such as `celery worker`. It outlives the parent of
    its process, and its memory limit applies only after its first message.
    """

    using: str
    queues: tuple[str, ...]
    dormant_queues: tuple[str, ...] = ()
    selection: QueueSelection | None = None
    round_robin: bool = False
    children: int = 0
    threads: int = DEFAULT_THREADS
    queue_threads: Mapping[str, int] = field(default_factory=dict)
    prefetch: int = 0
    burst: bool = False
    max_messages: int | None = None
    max_memory_mb: int | None = None
    shutdown_timeout: float = SHUTDOWN_TIMEOUT
    reaper: bool = True
    schedules: bool = True
    embedded: bool = False
    in_main_thread: bool = False
    name: str = field(default_factory=worker_name)

    @property
    def processes(self) -> int:
        """The number of processes that run handlers."""
        return self.children or 1
