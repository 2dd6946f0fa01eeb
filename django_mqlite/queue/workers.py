"""The register of live workers, and the leases that they hold."""

import json
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, fields
from typing import Any

from django.db import connections

from .. import timing
from ..conf import get_settings
from ..extensions import features
from ..extensions.observer import Write
from ..store import for_connection
from ..transactions import write_transaction
from ..types import Lease, WorkerRecord
from ..utils.process_identity import ProcessIdentity

LIVE_WITHIN_MS = 60_000
"""A worker updates its record every 15 s, so a worker that is not live missed four updates."""


def within_max_age(interval: float) -> float:
    """Return the interval in seconds, or a shorter one if a low HEALTH_MAX_AGE requires that."""
    return min(interval, get_settings().health_max_age_ms / 4_000)


def is_live(record: WorkerRecord, *, now: int) -> bool:
    """Return whether the worker has updated its record recently, and is not known to be dead.

    A record from the future, left by a clock that was set back, does not count either.
    """
    if abs(now - record.seen_at) > LIVE_WITHIN_MS:
        return False
    identity = identity_of(record)
    return not (identity.is_here and identity.is_dead(seen_at=record.seen_at))


def live_workers(using: str) -> list[WorkerRecord]:
    """Return the registered workers that are live."""
    return split_by_life(registered_workers(using))[0]


def split_by_life(
    workers: Iterable[WorkerRecord],
) -> tuple[list[WorkerRecord], list[WorkerRecord]]:
    """Return the workers that are live, and those that are not."""
    now = timing.now_ms()
    split: tuple[list[WorkerRecord], list[WorkerRecord]] = ([], [])
    for worker in workers:
        split[not is_live(worker, now=now)].append(worker)
    return split


def registered_workers(using: str) -> list[WorkerRecord]:
    """Return every worker on the register, including those whose record is out of date."""
    rows = for_connection(connections[using]).workers.records()
    return [record for row in rows if (record := parse_worker(*row)) is not None]


def running_workers(using: str) -> list[WorkerRecord]:
    """Return the workers whose process runs on this machine, and those elsewhere that are live."""
    now = timing.now_ms()
    return [
        record
        for record in registered_workers(using)
        if not (identity := identity_of(record)).is_dead(seen_at=record.seen_at)
        and (identity.is_here or is_live(record, now=now))
    ]


def identity_of(record: WorkerRecord) -> ProcessIdentity:
    """Return the identity of the process that wrote the record."""
    return ProcessIdentity(
        host=record.host,
        boot_id=record.boot_id,
        pid_namespace=record.pid_namespace,
        pid=record.pid,
        started_at=record.process_started_at,
    )


FIELD_TYPES: dict[str, Any] = {
    **dict.fromkeys(("host", "boot_id"), str),
    **dict.fromkeys(("pid_namespace", "pid", "slots", "in_flight", "started_at", "reaps"), int),
    **dict.fromkeys(("memory", "prefetch", "receivers"), int),
    "queue_slots": dict,
    "succeeded_at": dict,
    "retry_errors": dict,
    "process_started_at": int | float,
}
RECORD_FIELDS = {field.name for field in fields(WorkerRecord)} - {"worker", "seen_at"}
"""The fields of a record that are stored as JSON; the others are columns."""


def parse_worker(worker: str, text: str, seen_at: int) -> WorkerRecord | None:
    """Return the record, without fields that this release does not know; None if it is damaged.

    Workers of two releases run side by side during a deployment.
    """
    known = {name: value for name, value in parse_object(text).items() if name in RECORD_FIELDS}
    try:
        known["queues"] = tuple(known["queues"])
        known["unknown_tasks"] = tuple(known.get("unknown_tasks", ()))
        known["timed_out"] = tuple(known.get("timed_out", ()))
        known["import_errors"] = tuple(map(str, known.get("import_errors", ())))
        record = WorkerRecord(worker=worker, seen_at=seen_at, **known)
    except KeyError, TypeError:
        return None
    return record if _has_valid_types(record) else None


def _has_valid_types(record: WorkerRecord) -> bool:
    return (
        all(isinstance(queue, str) for queue in record.queues)
        and all(isinstance(getattr(record, name), kind) for name, kind in FIELD_TYPES.items())
        and all(isinstance(slots, int) for slots in record.queue_slots.values())
        and all(isinstance(n, int) for n in (*record.succeeded_at.values(), *record.timed_out))
    )


def parse_object(text: str | None) -> dict[str, Any]:
    """Return the JSON object, or an empty one if another program has written something else."""
    try:
        document = json.loads(text or "{}")
    except ValueError, RecursionError:
        return {}
    return document if isinstance(document, dict) else {}


def register(using: str, record: WorkerRecord, also: Write | None = None) -> None:
    """Write the record with the current time. This is a write transaction, so call it rarely."""
    values = {name: value for name, value in asdict(record).items() if name in RECORD_FIELDS}
    horizon = timing.now_ms() + timing.CLOCK_TOLERANCE_MS  # a later success would hide failures
    values["succeeded_at"] = {q: at for q, at in record.succeeded_at.items() if at <= horizon}
    values["mutes"] = True  # on format 5, every enqueue notifies while a worker lacks this key
    with write_transaction(using) as (connection, now):
        for_connection(connection).workers.write_record(record.worker, json.dumps(values), now=now)
        if also:
            also(connection, now)


def unregister(using: str, worker: str, *, died: bool = False) -> None:
    """Remove the worker from the register. `died`: it has ended without removing itself."""
    with write_transaction(using) as (connection, now):
        row = for_connection(connection).workers.take_record(worker)
        features.new_observer(using).worker_removed(worker, row, died=died, now=now)


@dataclass(frozen=True, slots=True, kw_only=True)
class HeldLease:
    """A live lease, the worker that holds it, and the time since its claim."""

    worker: str
    lease: Lease
    ran_ms: int


def held_leases(using: str, workers: Sequence[str]) -> list[HeldLease]:
    """Return the live leases of these workers. Reads only."""
    now = timing.now_ms()
    rows = for_connection(connections[using]).workers.held_leases(workers, now=now)
    return [
        HeldLease(
            worker=worker,
            lease=Lease(queue=queue, id=id, lock_token=token),
            ran_ms=now - locked_at,
        )
        for worker, queue, id, token, locked_at in rows
    ]


def ended_leases(using: str, leases: Sequence[Lease]) -> dict[str, bool]:
    """Return the tokens of those leases that have ended, and whether by a discard. Reads only."""
    store = for_connection(connections[using])
    ended = store.leases.ended_leases(leases)
    # The dead letter may have been redriven or purged already.
    discarded = {c.lock_token for c in store.cancellations.stored()} if ended else set()
    return {token: reason == "Discarded" or token in discarded for token, reason in ended.items()}
