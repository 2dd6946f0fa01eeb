"""End the processes that handlers have started, so that none runs beside the next delivery.

A process in a session of its own (`start_new_session=True`, `setsid`) is meant to outlive its
parent, and is left alone.

After a crash, the main process or the next worker on the machine finds the others by the
environment variable MARK. That misses programs that clear their environment, and the
processes that a handler has forked in a worker without children.
"""

import os
from collections.abc import Callable, Iterable
from contextlib import suppress
from weakref import WeakValueDictionary

import psutil

from ..utils.platforms import system

MARK = "MQLITE_WORKER"
"""The environment variable that names the worker, and its session, in the programs it starts."""

UNREADABLE = (psutil.Error, OSError)
"""The errors of psutil if a process has ended, or if this one has too many open files."""

started_processes: WeakValueDictionary[int, object] = WeakValueDictionary()
"""The subprocesses whose exit codes may still be read, by pid."""


def mark_subprocesses(worker: str) -> None:
    """Mark the programs that this process starts, so that they can be found after its death."""
    os.environ[MARK] = f"{worker} {system.session_of(os.getpid())}"


def mark_of_child(worker: str, child: str) -> str:
    """Return the mark of a child's programs, which marked_by() also finds for its worker."""
    return f"{worker}/{child}"


def marked_by(worker: str) -> list[psutil.Process]:
    """Return the programs that the worker, or a child with this mark, has started here."""
    with suppress(*UNREADABLE):
        return [process for process in psutil.process_iter() if _is_marked(process, worker)]
    return []


def _is_marked(process: psutil.Process, worker: str) -> bool:
    name, _, session = (_mark_of(process) or "").rpartition(" ")
    is_of_worker = name == worker or name.startswith(mark_of_child(worker, ""))
    is_other = process.pid != os.getpid()
    return is_of_worker and is_other and session == str(system.session_of(process.pid))


def watch_subprocesses(worker: str) -> Callable[[], None]:
    """Return a function that kills the processes that are started from now on."""
    mark_subprocesses(worker)
    earlier = set(children_of(os.getpid()))

    def end_subprocesses() -> None:
        kill(with_descendants(set(children_of(os.getpid())) - earlier))
        kill(marked_by(worker))

    return end_subprocesses


def _mark_of(process: psutil.Process) -> str | None:
    try:
        return process.environ().get(MARK)
    except UNREADABLE:
        return None


def children_of(pid: int | None) -> list[psutil.Process]:
    try:
        return psutil.Process(pid).children()
    except UNREADABLE:
        return []


def with_descendants(processes: Iterable[psutil.Process]) -> list[psutil.Process]:
    """Return those of the processes and their descendants that are in this process's session."""
    found = []
    for process in processes:
        with suppress(*UNREADABLE):
            found += [process, *system.descendants(process)]
    session = system.session_of(os.getpid())
    return [process for process in found if system.session_of(process.pid) == session]


def kill(processes: Iterable[psutil.Process]) -> None:
    """Kill the processes, except the one that deletes leaked shared memory after its parent."""
    for process in processes:
        with suppress(*UNREADABLE):
            if "multiprocessing.resource_tracker" not in " ".join(process.cmdline()):
                process.kill()
