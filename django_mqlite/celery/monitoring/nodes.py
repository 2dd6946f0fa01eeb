"""Celery's nodes. Each `celery worker`, and each process with handlers of `runworker`, has a row.

The registrations of workers are not enough: they list neither the tasks nor the children.
"""

import itertools
import json
import os
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict
from hashlib import sha256
from multiprocessing.sharedctypes import RawArray
from threading import Event, Thread, local
from typing import Any, Self

import psutil
from celery.utils.collections import AttributeDict
from celery.worker.control import DEFAULT_TASK_INFO_ITEMS, Panel
from django.db import Error, connections
from kombu.utils.json import loads

from ... import timing
from ...exceptions import MqliteError
from ...models import Message
from ...queue.workers import LIVE_WITHIN_MS, running_workers
from ...transactions import service_connection
from ...utils.foreign_code import get_logger
from ...utils.process_identity import ProcessIdentity, this_process
from ...worker.options import MAX_THREADS
from ...worker.shutdown import Shutdown
from ...worker.upkeep.registry import WRITE_INTERVAL
from ..models import Record
from ..project import stored_name
from ..runs import transaction

logger = get_logger("django_mqlite.worker")

KEEP_MS = 86_400_000
"""The time after which the row of a killed node, or a command for it, is deleted."""

POLL_INTERVAL = 2.0
"""Seconds between two writes of changed counts, and between two reads of custom commands."""

MAX_WAIT = 5.0
"""Seconds that a worker's start and its exit wait for its children, and for a write of the row."""

type Description = dict[str, Any]

_in_process: list[Node] = []


def this_node() -> Node | None:
    """Return the node to which this process belongs."""
    return _in_process[-1] if _in_process else None


def celery_worker() -> Any:
    """Return Celery's worker object if this process belongs to one, and otherwise None."""
    return getattr(_in_process[-1].consumer, "controller", None) if _in_process else None


def custom_commands() -> dict[str, Callable[..., Any]]:
    """Return the remote control commands that the project has added."""
    return {name: run for name, run in Panel.data.items() if run.__module__ != Panel.__module__}


class Node:
    """The node of this process and its forks, inside a `with` block."""

    def __init__(
        self, name: str, consumer: Any, queues: Sequence[Any] = (), pool: Description | None = None
    ) -> None:
        self.consumer, self.pid = consumer, os.getpid()
        # A worker that restarts in its process replaces its row.
        self._key = sha256(f"{name} {this_process()}".encode()).hexdigest()[:32]
        self._description: Description = {
            "name": name,
            "process": asdict(this_process()),
            "started_at": timing.now_ms(),
            "queues": [queue.as_dict(recurse=True) for queue in queues],
            "pool": pool or {},
            "multiplier": int(consumer.controller.prefetch_multiplier or 0) if pool else 1,
            "commands": list(custom_commands()),
            "tasks": {name: _attributes(task) for name, task in consumer.app.tasks.items()},
        }
        self._indexes = {name: index for index, name in enumerate(self._description["tasks"])}
        self._counts: Any = RawArray("q", len(self._indexes))
        self._slots: Any = RawArray("q", 2 * MAX_THREADS)
        """For each child or thread that runs tasks, its pid and the id of its message."""
        self._of_thread, self._unused_slots = local(), itertools.cycle(range(MAX_THREADS))
        self._is_written, self._is_ending = Event(), Event()

    def __enter__(self) -> Self:
        _in_process.append(self)
        return self

    def __exit__(self, *_: object) -> None:
        _in_process.remove(self)

    def set_worker(self, name: str) -> None:
        """Record that the tasks run in children of this worker."""
        self._description["worker"] = name

    def add_child(self, index: int) -> None:
        """Record that this process is the pool's child with this index."""
        self._slots[2 * index] = os.getpid()
        self._unused_slots = itertools.cycle(range(index, MAX_THREADS))

    def wait_for_children(self, count: int, shutdown: Shutdown) -> None:
        """Wait until the pool's children have started, so that the node's first row lists them."""
        deadline = time.monotonic() + MAX_WAIT
        while not all(self._slots[: 2 * count : 2]):
            if time.monotonic() > deadline or shutdown.wait(0.01):
                return

    @contextmanager
    def running(self, task: str, id: int) -> Iterator[None]:
        """Count a start, without a lock: a child that is killed would never release it."""
        if (slot := getattr(self._of_thread, "slot", None)) is None:
            slot = self._of_thread.slot = 2 * next(self._unused_slots)
        self._slots[slot], self._slots[slot + 1] = os.getpid(), id
        if task in self._indexes:  # last, because a changed count leads to a write
            self._counts[self._indexes[task]] += 1
        try:
            yield
        finally:
            self._slots[slot + 1] = 0

    @contextmanager
    def announced(self) -> Iterator[None]:
        """Keep the node's row up to date during the block."""
        thread = Thread(target=self._announce, name="mqlite-node", daemon=True)
        thread.start()
        self._is_written.wait(MAX_WAIT)
        try:
            yield
        finally:
            self._is_ending.set()
            thread.join(MAX_WAIT)

    def _announce(self) -> None:
        written, due_at = None, 0.0
        while not self._is_ending.is_set():
            counts, slots = self._counts[:], self._slots[:]
            facts = counts, slots[::2]  # the end of a task needs no write
            if facts != written or time.monotonic() >= due_at:
                with _brief_connection():
                    self._write(counts, slots)
                    written, due_at = facts, time.monotonic() + WRITE_INTERVAL
            self._is_written.set()
            if custom_commands():
                self._run_commands()
            self._is_ending.wait(POLL_INTERVAL)
        with _brief_connection(), transaction() as rows:
            rows.delete("node", self._key)

    def _write(self, counts: list[int], slots: list[int]) -> None:
        total = {name: count for name, count in zip(self._indexes, counts, strict=True) if count}
        used = [(pid, id) for pid, id in zip(slots[::2], slots[1::2], strict=True) if pid]
        with transaction() as rows:
            description = {**self._description, "total": total, "slots": used, "seen_at": rows.now}
            rows.put("node", self._key, json.dumps(description, default=str), KEEP_MS)

    def _run_commands(self) -> None:
        commands = []
        with _brief_connection():
            for row in _rows("command").filter(name__startswith=self._key).order_by("name"):
                with transaction() as rows:
                    rows.delete("command", row.name)
                commands.append(row.value)
        consumer = self.consumer
        state = AttributeDict(app=consumer.app, hostname=consumer.hostname, consumer=consumer)
        for command in commands:
            try:
                method, arguments = loads(command)
                custom_commands()[method](state, **arguments)
            except Exception:
                logger.exception("a remote control command has failed")
        connections.close_all()


def _attributes(task: Any) -> dict[str, str]:
    values = {name: getattr(task, name, None) for name in DEFAULT_TASK_INFO_ITEMS}
    return {name: str(value) for name, value in values.items() if value is not None}


@contextmanager
def _brief_connection() -> Iterator[None]:
    """Ignore errors: the worker's main loop reports an outage, and the next poll tries again."""
    try:
        with suppress(Error, MqliteError), service_connection(Message.objects.database):
            yield
    finally:
        connections.close_all()


def _rows(kind: str) -> Any:
    return Record.objects.using(Message.objects.database).filter(kind=kind)


def live_nodes() -> dict[str, list[Description]]:
    """Return the descriptions by node name, each with its `key` and its registered `workers`."""
    workers, nodes = running_workers(Message.objects.database), defaultdict(list)
    for key, value in _rows("node").order_by("name").values_list("name", "value"):
        description = json.loads(value)
        process = ProcessIdentity(**description["process"])
        if _is_responsive(process, description["seen_at"]):
            own = [
                worker
                for worker in workers
                if (worker.boot_id, worker.pid_namespace)
                == (process.boot_id, process.pid_namespace)
                and (worker.pid == process.pid or worker.worker == description.get("worker"))
            ]
            nodes[description["name"]].append({**description, "key": key, "workers": own})
    return dict(sorted(nodes.items()))


def _is_responsive(process: ProcessIdentity, seen_at: int) -> bool:
    """Trust a local process over its row, which it cannot write while SQLite is locked."""
    if process.is_dead(seen_at=seen_at):
        return False
    if process.is_here:
        with suppress(psutil.Error):
            return psutil.Process(process.pid).status() != psutil.STATUS_STOPPED
    return abs(timing.now_ms() - seen_at) <= LIVE_WITHIN_MS


def queues_of(descriptions: list[Description]) -> set[str]:
    """Return the stored names of the queues that a node serves."""
    named = {stored_name(queue["name"]) for part in descriptions for queue in part["queues"]}
    return named.union(*(worker.queues for part in descriptions for worker in part["workers"]))
