"""Celery's remote control. The sender computes the replies of the nodes from the tables."""

import json
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any
from uuid import uuid4

from celery.utils.functional import maybe_list
from django.db import connections
from kombu import serialization
from kombu.entity import Queue
from kombu.matcher import match
from kombu.utils.json import dumps

from ... import timing
from ...message.opaque import is_opaque
from ...models import Message
from ...operations import changes
from ...operations.discard_log import summarizing_discards
from ...queue.support.decorator import operation
from ...transactions import after_commit, write_transaction
from ...transactions.lock_waits import write_when_unlocked
from ...types import UNFINISHED, State, WorkerRecord
from ...utils.foreign_code import get_logger
from ...utils.validation import checked_text
from ..callers import as_broker, replace_dropped_connection
from ..exceptions import NotSupported
from ..owners import active_owner, owner_of_message, with_suffix
from ..project import celery_app, import_tasks, stored_name
from ..results.storage import is_of_tasks, is_storable
from ..results.sweep import sweep
from ..runs import as_owner, read, write, write_records
from ..sending.refusals import logging_refusal
from ..store import Records
from .backlog import delayed_in, tasks, waiting_in
from .nodes import KEEP_MS, Description, custom_commands, live_nodes, queues_of
from .probes import load_project

logger = get_logger("django_mqlite")

MAX_RESERVED = 10_000

INSPECTIONS = (
    *("active", "active_queues", "ping", "query_task", "registered", "reserved", "scheduled"),
    "stats",
)

EVENT_COMMANDS = ("disable_events", "enable_events", "heartbeat")

STATES = {"locked": "active", "active": "reserved", "scheduled": "scheduled"}
"""Celery's word for each state of a message."""

REVOCATION_MS = 30 * 86_400_000
"""The time for which a mark applies to a retry, or to a task that follows another."""


def run_command(published: dict[str, Any]) -> list[dict[str, Any]]:
    """Run a command that Celery has broadcast; return the replies. Raises NotSupported."""
    kind, encoding = published["content_type"], published["content_encoding"]
    if "json" not in kind:
        raise NotSupported(f"mqlite:// cannot run a command that is already encoded as {kind}.")
    command = serialization.loads(published["body"], kind, encoding, accept=[kind])
    method, arguments = command["method"], command["arguments"]
    if method in INSPECTIONS:
        return _replies(command, lambda node: getattr(node, method)(**arguments))
    if method in ("revoke", "terminate"):
        if command.get("destination") or command.get("pattern"):
            raise NotSupported(f"A destination for {method!r} is not supported: leave it out.")
        ids = request_revocation({"terminate": method == "terminate", **arguments})
        return _replies(command, lambda _: {"ok": f"tasks {set(ids)} flagged as revoked"})
    if method in EVENT_COMMANDS:
        return _replies(command, lambda _: {"error": f"{method}: mqlite:// has no events"})
    if not command.get("ticket") and _is_custom(method):
        write_records(partial(_post, command))
        return []
    raise NotSupported(
        f"Celery's command {method!r} is not supported. mqlite:// has {', '.join(INSPECTIONS)}, "
        "revoke, terminate, and your own commands without a reply. Use the admin or "
        "`manage.py mqlite` instead."
    )


def _is_custom(method: str) -> bool:
    import_tasks(celery_app())
    parts = (part for node in read(live_nodes).values() for part in node)
    return method in custom_commands() or any(method in part["commands"] for part in parts)


def _replies(command: dict[str, Any], answer: Callable[[Inspection], Any]) -> list[Any]:
    if not command.get("ticket"):
        return []
    return read(lambda: [{node.name: answer(node)} for node in _recipients(command)])


def _post(command: dict[str, Any], rows: Records) -> None:
    call = dumps([command["method"], command["arguments"]])
    for node in _recipients(command):
        for part in node.parts:
            rows.put("command", f"{part['key']} {time.time_ns()} {uuid4().hex}", call, KEEP_MS)


def _recipients(command: dict[str, Any]) -> list[Inspection]:
    nodes, listed = [], set[str]()
    for name, parts in live_nodes().items():
        nodes.append(Inspection(name, parts, queues_of(parts) - listed))
        listed |= queues_of(parts)
    if command.get("destination"):
        return [node for node in nodes if node.name in command["destination"]]
    if command.get("pattern"):
        matches: Any = partial(match, pattern=command["pattern"], matcher=command["matcher"])
        return [node for node in nodes if matches(node.name)]
    return nodes


@dataclass(frozen=True)
class Inspection:
    """The replies of the workers with one node name. Each public method is a command."""

    name: str
    parts: list[Description]
    listed_queues: set[str]
    """The queues whose waiting tasks it reports. Each task appears under one node."""

    def ping(self, **_: Any) -> Any:
        return {"ok": "pong"}

    def active(self, *, safe: bool = False, **_: Any) -> Any:
        return [self._info(message, safe=safe) for message in self._tasks(State.LOCKED)]

    def reserved(self, *, safe: bool = False, **_: Any) -> Any:
        messages = list(self._tasks(State.ACTIVE)[: MAX_RESERVED + 1])
        if len(messages) > MAX_RESERVED:
            logger.warning("inspect().reserved() lists only the next %d tasks", MAX_RESERVED)
        return [self._info(message, safe=safe) for message in messages[:MAX_RESERVED]]

    def scheduled(self, *, safe: bool = False, **_: Any) -> Any:
        return [
            {"eta": _eta(message), "priority": 6, "request": self._info(message, safe=safe)}
            for message in self._tasks(State.SCHEDULED).order_by("visible_at", "pk")
        ]

    def query_task(self, ids: Any = (), **_: Any) -> Any:
        is_listed = is_of_tasks(list(filter(is_storable, map(str, maybe_list(ids)))))
        return {
            _task_id(message): [word, self._info(message)]
            for state, word in reversed(STATES.items())  # in the order in which a task moves
            for message in self._tasks(state).filter(is_listed)
        }

    def registered(self, taskinfoitems: Any = (), *, builtins: bool = False, **_: Any) -> Any:
        known = {name: values for part in self.parts for name, values in part["tasks"].items()}
        lines = []
        for name in sorted(name for name in known if builtins or not name.startswith("celery.")):
            values = _attributes(name, known[name], taskinfoitems)
            details = " ".join(f"{key}={value}" for key, value in values if value is not None)
            lines.append(f"{name} [{details}]" if details else name)
        return lines

    def active_queues(self, **_: Any) -> Any:
        queues = {stored_name(q["name"]): q for part in self.parts for q in part["queues"]}
        declared = {stored_name(name): queue for name, queue in celery_app().amqp.queues.items()}
        for name in queues_of(self.parts) - queues.keys():  # those of runworker
            queues[name] = (declared.get(name) or Queue(name, name, name)).as_dict(recurse=True)
        return [queue for _, queue in sorted(queues.items())]

    def stats(self, **_: Any) -> Any:
        first = min(self.parts, key=lambda part: part["started_at"])
        main = self._workers.get(first.get("worker", ""))
        pools = [part for part in self.parts if part["pool"]]
        pooled = {worker.worker for part in pools for worker in part["workers"]}
        unpooled = sum(worker.slots for name, worker in self._workers.items() if name not in pooled)
        slots = unpooled + sum(part["pool"]["max-concurrency"] for part in pools)
        prefetch = sum(
            part["pool"]["max-concurrency"] * part.get("multiplier", 1) for part in pools
        )
        pids = sorted({pid for part in self.parts for pid, _ in _slots_of(part)})
        return {
            "broker": {"transport": "mqlite"},
            "pid": main.pid if main else first["process"]["pid"],
            "pool": {**first["pool"], "max-concurrency": slots, "processes": pids},
            "prefetch_count": unpooled + prefetch,
            "total": sum((Counter(part["total"]) for part in self.parts), Counter[str]()),
            "uptime": max(0, timing.now_ms() - first["started_at"]) // 1000,
        }

    @property
    def _workers(self) -> dict[str | None, WorkerRecord]:
        return {worker.worker: worker for part in self.parts for worker in part["workers"]}

    def _tasks(self, state: str) -> Any:
        if state == State.LOCKED:
            return tasks().filter(state=state, locked_by__in=self._workers)
        select = waiting_in if state == State.ACTIVE else delayed_in
        return tasks().filter(select(self.listed_queues))

    def _info(self, message: Message, *, safe: bool = False) -> dict[str, Any]:
        stored = _stored(message)
        safe = safe or is_opaque(stored)
        call = {
            part: stored.get("headers", {}).get(f"{part}repr") if safe else stored.get(part)
            for part in ("args", "kwargs")
        }
        worker = self._workers.get(message.locked_by) if message.state == State.LOCKED else None
        return {
            "id": _task_id(message),
            "name": stored.get("headers", {}).get("shadow") or message.subject,
            **call,
            "type": message.subject,
            "hostname": self.name,
            "time_start": worker and message.locked_at.timestamp(),
            "acknowledged": worker is not None,
            "delivery_info": {
                "exchange": "",
                "routing_key": stored.get("queue", message.queue),
                "priority": stored.get("properties", {}).get("priority"),
                "redelivered": message.errors is not None,
            },
            "worker_pid": worker and self._pid_of(message, worker),
        }

    def _pid_of(self, message: Message, worker: WorkerRecord) -> int | None:
        """Return the process that runs the task, or None if a child has not yet recorded it."""
        parts = [part for part in self.parts if worker in part["workers"]]
        slots = [slot for part in parts for slot in _slots_of(part)]
        return next((pid for pid, id in slots if id == message.pk or pid == worker.pid), None)


def _slots_of(part: Description) -> list[tuple[int, int]]:
    """Return the pid and the message of each slot of the children, or else the workers' pids."""
    if "worker" in part:
        return [(pid, id) for pid, id in part["slots"]]
    return [(worker.pid, 0) for worker in part["workers"]]


def _attributes(task: str, stored: dict[str, str], names: Any) -> list[tuple[str, Any]]:
    """Return attributes of a task. A node stores the usual ones; others come from this process."""
    if not names:
        return list(stored.items())
    load_project()
    import_tasks(app := celery_app())
    return [(name, stored.get(name) or getattr(app.tasks.get(task), name, None)) for name in names]


def _stored(message: Message) -> dict[str, Any]:
    with suppress(TypeError, ValueError):  # a body that is not an envelope
        return dict(json.loads(bytes(message.body)))
    return {}


def _task_id(message: Message) -> str | None:
    id, owner = message.correlation_id, owner_of_message(message)
    return id.removesuffix(with_suffix("", owner)) if id and owner else id


def _eta(message: Message) -> str:
    return str(_stored(message).get("headers", {}).get("eta") or message.visible_at.isoformat())


def request_revocation(arguments: dict[str, Any]) -> list[str]:
    """Run Celery's command `revoke`; return the ids of its tasks.

    A task that cannot be discarded, because it is running or has not been sent yet, gets a *mark*.
    The trigger of migration 0003 flags the next message of a marked task, the worker refuses it,
    and the sweep then deletes the mark.
    """
    ids = [checked_text(str(id), "task_id") for id in maybe_list(arguments["task_id"]) or ()]
    using, subject, owner = Message.objects.database, "a revocation", active_owner()

    def discard() -> None:
        replace_dropped_connection(connections[using])
        revoke(using, ids, terminate=arguments.get("terminate"), owner=owner)

    with logging_refusal(subject):
        write(partial(write_when_unlocked, using, discard, subject))
    return ids


@operation(retries=True)
def revoke(
    using: str, task_ids: list[str], *, terminate: bool | None, owner: str | None = None
) -> None:
    """Discard the waiting messages of the tasks, and with `terminate` the running ones too."""
    stoppable = [state for state in UNFINISHED if terminate or state != State.LOCKED]
    discarded = 0
    with summarizing_discards(using), write_transaction(using) as (connection, now):
        records = as_owner(Records(connection, now), owner)
        for task_id in task_ids:
            rows = records.messages(task_id)
            if ids := [id for id, state in rows if state in UNFINISHED]:
                discarded += (count := changes.discard(connection, ids, now, stoppable))
                if count == len(ids):
                    continue
            elif rows and max(rows)[1] == State.DEAD_LETTERED:  # a mark would hit its redrive
                continue
            records.put("revoked", task_id, str(now), REVOCATION_MS)
        if discarded:
            after_commit(using, partial(as_broker(sweep), using, limit=discarded))
