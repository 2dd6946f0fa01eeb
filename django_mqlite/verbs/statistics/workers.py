"""The register of live workers, and the leases that they hold."""

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, fields
from typing import Any, NamedTuple

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ... import timing
from ...store import for_connection
from ...transactions import write_transaction
from ...types import Lease, Tallies, WorkerRecord
from .delivery_stats import checked_tallies, merge_tallies, negated, of_queues
from .task_counter import TaskCounter

LIVE_WITHIN_MS = 60_000
"""A worker updates its record every 15 s, so a worker that is not live missed four updates."""

DEATH_SHOWN_MS = 3_600_000
MAX_DEATHS = 100
"""The most workers whose death is remembered; a crash loop would add one every few seconds."""


def is_live(record: WorkerRecord, *, now: int) -> bool:
    """Return whether the worker has updated its record recently.

    A record from the future, left by a clock that was set back, does not count either.
    """
    return abs(now - record.seen_at) <= LIVE_WITHIN_MS


def live_workers(using: str) -> list[WorkerRecord]:
    """Return the registered workers that have updated their records recently."""
    return split_by_life(registered_workers(using))[0]


def split_by_life(
    workers: Iterable[WorkerRecord],
) -> tuple[list[WorkerRecord], list[WorkerRecord]]:
    """Return the workers that have updated their records recently, and those that have not."""
    now = timing.now_ms()
    split: tuple[list[WorkerRecord], list[WorkerRecord]] = ([], [])
    for worker in workers:
        split[not is_live(worker, now=now)].append(worker)
    return split


def registered_workers(using: str) -> list[WorkerRecord]:
    """Return every worker on the register, including those whose record is out of date."""
    rows = for_connection(connections[using]).workers.records()
    return [record for row in rows if (record := _parse_record(*row)) is not None]


def dead_workers(using: str, registered: Iterable[WorkerRecord]) -> list[WorkerRecord]:
    """Return the workers that were removed in the last hour because they had died. Reads only.

    A worker that only seemed dead is among the `registered` workers again, and is left out.
    """
    store = for_connection(connections[using])
    deaths = _recent_deaths(store.workers.deaths(), now=timing.now_ms())
    names = {worker.worker for worker in registered}
    records = (_parse_record(name, *death[1:]) for name, death in deaths.items())
    return [record for record in records if record is not None and record.worker not in names]


def _recent_deaths(text: str | None, *, now: int) -> dict[str, tuple[int, str, int]]:
    """Return by worker, the oldest first: the time of its removal, its record, and `seen_at`."""
    deaths = {}
    for worker, death in parse_object(text).items():
        match death:
            case [int(at), str(record), int(seen_at)] if abs(now - at) <= DEATH_SHOWN_MS:
                deaths[worker] = (at, record, seen_at)
    return deaths


FIELD_TYPES: dict[str, Any] = {
    **dict.fromkeys(("host", "boot_id"), str),
    **dict.fromkeys(("pid_namespace", "pid", "slots", "in_flight", "started_at", "reaps"), int),
    **dict.fromkeys(("supervisor_pid", "memory", "prefetch"), int),
    "queue_slots": dict,
    "succeeded_at": dict,
    "retry_errors": dict,
    "process_started_at": int | float,
}
RECORD_FIELDS = {field.name for field in fields(WorkerRecord)} - {"worker", "seen_at"}
"""The fields of a record that are stored as JSON; the others are columns."""


def _parse_record(worker: str, text: str, seen_at: int) -> WorkerRecord | None:
    """Return the record, without fields that this release does not know; None if it is damaged.

    Workers of two releases run side by side during a deployment.
    """
    known = {name: value for name, value in parse_object(text).items() if name in RECORD_FIELDS}
    try:
        known["queues"] = tuple(known["queues"])
        known["unknown_tasks"] = tuple(known.get("unknown_tasks", ()))
        known["import_errors"] = tuple(map(str, known.get("import_errors", ())))
        record = WorkerRecord(worker=worker, seen_at=seen_at, **known)
    except (KeyError, TypeError):
        return None
    return record if _has_valid_types(record) else None


def _has_valid_types(record: WorkerRecord) -> bool:
    return (
        all(isinstance(queue, str) for queue in record.queues)
        and all(isinstance(getattr(record, name), kind) for name, kind in FIELD_TYPES.items())
        and all(isinstance(slots, int) for slots in record.queue_slots.values())
        and all(isinstance(at, int) for at in record.succeeded_at.values())
    )


def parse_object(text: str | None) -> dict[str, Any]:
    """Return the JSON object, or an empty one if another program has written something else."""
    try:
        document = json.loads(text or "{}")
    except (ValueError, RecursionError):
        return {}
    return document if isinstance(document, dict) else {}


def register(
    using: str,
    record: WorkerRecord,
    deliveries: Tallies | None = None,
    *,
    previous: Tallies | None = None,
    tasks: TaskCounter | None = None,
    stacks: Mapping[str, list[str]] | None = None,
    is_last: bool = False,
) -> None:
    """Write the record with the current time, and the deliveries that the worker has counted.

    This is a write transaction, so call it rarely. The counts have their own row, because the
    record is read often, and they are long. `previous` are the counts of the last call: if the
    worker was taken for dead since then, they are among those of unregistered workers.
    `tasks` are added to the rows of the tasks, all of them if this is the worker's last write.
    `stacks` has the fingerprints of the leases whose handlers are at each stack.
    """
    values = {name: value for name, value in asdict(record).items() if name in RECORD_FIELDS}
    values["mutes"] = True  # on PostgreSQL, enqueues always notify workers that lack this key
    sampled_at = timing.now_ms()  # the write may have to wait
    with write_transaction(using) as (connection, now):
        store = for_connection(connection)
        store.workers.write_record(record.worker, json.dumps(values), now=now)
        if previous and not store.workers.take_tallies(record.worker):
            keep_tallies(connection, negated(previous), now=now)
        if deliveries:
            store.workers.write_tallies(record.worker, json.dumps(deliveries), now=now)
        if stacks:
            document = json.dumps({"sampled_at": sampled_at, "stacks": stacks})
            store.workers.write_stacks(record.worker, document, now=now)
        if tasks:
            tasks.write(connection, now=now, is_last=is_last)


class Stack(NamedTuple):
    """The frames of a running handler, and the time of the sample in epoch milliseconds."""

    text: str
    sampled_at: int


def stack_of(using: str, worker: str | None, lease_fingerprint: str | None) -> Stack | None:
    """Return the last stack that the worker has stored for this lease, if any. Reads only."""
    if not (worker and lease_fingerprint):
        return None
    match parse_object(for_connection(connections[using]).workers.stacks(worker)):
        case {"sampled_at": int(at), "stacks": dict(stacks)}:
            for text, leases in stacks.items():
                if isinstance(leases, list) and lease_fingerprint in leases:
                    return Stack(text, at)
    return None


def unregister(using: str, worker: str, *, died: bool = False) -> None:
    """Remove the worker from the register, and keep the deliveries that it has counted.

    Those of queues that have been deleted are not kept. `died`: the worker has ended without
    removing itself, so dead_workers() reports it if it was still registered.
    """
    with write_transaction(using) as (connection, now):
        store = for_connection(connection)
        row = store.workers.take_record(worker)
        text = store.workers.take_tallies(worker)
        store.workers.delete_stacks(worker)
        if row and not died:
            store.health.write_stop(now=now)
        if died and row:
            store.workers.lock_totals()
            deaths = _recent_deaths(store.workers.deaths(), now=now)
            newest = [*deaths.items(), (worker, (now, *row))][-MAX_DEATHS:]
            store.workers.write_deaths(json.dumps(dict(newest)), now=now)
        if tallies := checked_tallies(parse_object(text)):
            keep_tallies(connection, tallies, now=now)


def keep_tallies(connection: BaseDatabaseWrapper, tallies: Tallies, *, now: int) -> None:
    """Add counts to those of unregistered workers, inside a write transaction."""
    store = for_connection(connection)
    store.workers.lock_totals()
    earlier = checked_tallies(parse_object(store.workers.unregistered_tallies()))
    tallies = merge_tallies([earlier, tallies], now=now)
    tallies = of_queues(tallies, store.queues.queue_names())
    store.workers.write_unregistered_tallies(json.dumps(tallies), now=now)


def counted_deliveries(using: str) -> Tallies:
    """Return the deliveries of all workers, including those that have unregistered. Reads only.

    One statement reads them, so a worker that unregisters meanwhile is neither missed nor counted
    twice, and totals never decrease.
    """
    texts = for_connection(connections[using]).workers.all_tallies()
    tallies = [checked_tallies(parse_object(text)) for text in texts]
    return merge_tallies(tallies, now=timing.now_ms())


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


def busy_slots(using: str, workers: Sequence[str]) -> dict[str, int]:
    """Return the number of live leases that each of these workers holds. Reads only."""
    if not workers:
        return {}
    now = timing.now_ms()
    return dict(for_connection(connections[using]).workers.busy_slots(workers, now=now))


def ended_leases(using: str, leases: Sequence[Lease]) -> dict[str, bool]:
    """Return the tokens of those leases that have ended, and whether by a discard. Reads only."""
    store = for_connection(connections[using])
    ended = store.leases.ended_leases(leases)
    # The dead letter may have been redriven or purged already.
    held = {hold.lock_token for hold in store.holds.stored()} if ended else set()
    return {token: reason == "Discarded" or token in held for token, reason in ended.items()}
