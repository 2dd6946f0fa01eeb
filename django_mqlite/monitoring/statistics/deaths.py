"""The processes of workers that have died, and the runs that ended with them.

A dead worker counts nothing, so the process that releases its leases counts them as failed runs.
"""

import json
import signal
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from django.db import Error, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ... import timing
from ...extensions.tasks import lost_run
from ...queue.workers import is_live, parse_object, parse_worker, registered_workers
from ...store import for_connection
from ...store.base.rows import Released
from ...transactions import is_lock_conflict, write_transaction
from ...types import Death, LostRun, State, WorkerRecord
from ...utils.foreign_code import get_logger
from ..lists import rules_of
from ..store.statistics import statistics_store
from .delivery_stats import DeliveryCounter, keep_counters
from .slots import running_leases
from .task_counter import TaskCounter

logger = get_logger("django_mqlite")


DEATH_SHOWN_MS = 3_600_000

MAX_DEATHS = 100
"""The most workers whose death is remembered; a crash loop would add one every few seconds."""


MAX_RUNS = 10
"""The most runs that are named for one death."""


def record_lost_runs(using: str, released: Sequence[Released]) -> None:
    """Count the released deliveries of workers as failed runs, and record who ran them.

    Call it in the transaction of the release, which only one process wins.
    """
    if not released:
        return
    try:
        with write_transaction(using) as (connection, now):
            _record(connection, {message.id: message for message in released}, now=now)
    except Error as error:
        if not is_lock_conflict(error):
            raise
        # A frozen worker may hold the lock of the counts. Its messages must not wait for it.
        logger.warning("%d runs of a lost worker were not counted: %s", len(released), error)


def _record(connection: BaseDatabaseWrapper, released: Mapping[int, Released], *, now: int) -> None:
    counter, tasks = DeliveryCounter(), TaskCounter()
    runs: dict[str, dict[object, LostRun]] = defaultdict(dict)
    for started_ms, id, worker in statistics_store(connection).last_failures(released):
        message = released[id]
        run = lost_run(message)
        # One call stands for the lists that began with it, which would hide the other runs.
        start = (started_ms, run.queue, run.task) if rules_of(run.queue) else id
        runs[worker or ""].setdefault(start, run)
        due_ms = min(message.visible_at, started_ms)
        # A message that is active again keeps its old due time, and so its first arrival.
        arrived_ms = now if message.state == State.ACTIVE else due_ms
        counter.add_lost(run.queue, message.state, arrived_ms=arrived_ms, now=now)
        if run.task is not None:
            ended = (now, id, message.state, started_ms - due_ms, now - started_ms)
            tasks.add_lost(run.task, run.queue, ended)
    deaths = [Death(worker=worker, at=now, runs=tuple(runs[worker].values())) for worker in runs]
    _store(connection, deaths, now=now)
    keep_counters(connection, counter.recent(now=now), now=now)
    if tasks:
        tasks.write(connection, now=now, is_last=True)


def record_deaths(using: str, deaths: Sequence[Death]) -> None:
    """Store the deaths of a worker's children."""
    with write_transaction(using) as (connection, now):
        _store(connection, deaths, now=now)


def _store(connection: BaseDatabaseWrapper, deaths: Sequence[Death], *, now: int) -> None:
    store = statistics_store(connection)
    store.lock_totals()
    added = [replace(death, runs=death.runs[:MAX_RUNS]) for death in deaths]
    newest = list(dict.fromkeys([*_stored(connection, now=now), *added]))[-MAX_DEATHS:]
    rows = [(d.worker, d.at, d.runs, d.child_pid, d.memory, d.exit_code) for d in newest]
    store.write_crashes(json.dumps({"crashes": rows}), now=now)


def _stored(connection: BaseDatabaseWrapper, *, now: int) -> list[Death]:
    """Return the last hour's deaths of children, and releases of leases, the oldest first."""
    rows = parse_object(statistics_store(connection).crashes()).get("crashes")
    deaths = map(_parse_death, rows if isinstance(rows, list) else ())
    return [death for death in deaths if death and abs(now - death.at) <= DEATH_SHOWN_MS]


def _parse_death(row: object) -> Death | None:
    match row:
        case [str(worker), int(at), list(runs), int(pid), int(memory), int() | None as code, *_]:
            valid = tuple(filter(None, map(_parse_run, runs)))
            return Death(
                worker=worker, at=at, runs=valid, child_pid=pid, memory=memory, exit_code=code
            )
    return None


def _parse_run(row: object) -> LostRun | None:
    match row:
        case [str(queue), int(id), str() | None as task, *_]:
            return LostRun(queue, id, task)
    return None


def record_dead_worker(
    connection: BaseDatabaseWrapper, worker: str, row: tuple[str, int], *, now: int
) -> None:
    """Keep the last record of a worker that has died, so that dead_workers() reports it."""
    store = statistics_store(connection)
    store.lock_totals()
    newest = [*_recent_deaths(store.deaths(), now=now).items(), (worker, (now, *row))]
    store.write_deaths(json.dumps(dict(newest[-MAX_DEATHS:])), now=now)


def dead_workers(using: str, registered: Iterable[WorkerRecord]) -> list[WorkerRecord]:
    """Return the workers that were removed in the last hour because they had died. Reads only.

    A worker that only seemed dead is among the `registered` workers again, and is left out.
    """
    deaths = _recent_deaths(statistics_store(connections[using]).deaths(), now=timing.now_ms())
    names = {worker.worker for worker in registered}
    records = (parse_worker(name, *death[1:]) for name, death in deaths.items())
    return [record for record in records if record is not None and record.worker not in names]


def _recent_deaths(text: str | None, *, now: int) -> dict[str, tuple[int, str, int]]:
    """Return by worker, the oldest first: the time of its removal, its record, and `seen_at`."""
    deaths = {}
    for worker, death in parse_object(text).items():
        match death:
            case [int(at), str(record), int(seen_at)] if abs(now - at) <= DEATH_SHOWN_MS:
                deaths[worker] = (at, record, seen_at)
    return deaths


def recent_deaths(using: str) -> list[Death]:
    """Return the workers that are gone and the children that died, the newest first. Reads only.

    A worker is gone if it was removed as dead in the last hour, or is no longer live.
    """
    now, registered = timing.now_ms(), registered_workers(using)
    silent = [w for w in registered if not is_live(w, now=now)]
    gone = [*dead_workers(using, registered), *silent]
    held = _held_runs(using, [worker.worker for worker in gone]) if gone else {}
    stored = _stored(connections[using], now=now)
    deaths = [_death_of(worker, stored, held.get(worker.worker, ())) for worker in gone]
    deaths += [death for death in stored if death.child_pid]
    return sorted(deaths, key=lambda death: death.at)[::-1]


def _held_runs(using: str, workers: Sequence[str]) -> dict[str, list[LostRun]]:
    """Return the runs whose leases have not been released yet, the first claimed first."""
    leases = [held.lease for held in running_leases(using, workers)]
    rows = for_connection(connections[using]).leases.held(leases).values() if leases else ()
    runs: dict[str, list[LostRun]] = defaultdict(list)
    for row in sorted(rows, key=lambda row: (row.locked_at, row.id)):
        runs[row.locked_by or ""].append(lost_run(row))
    return runs


def _death_of(worker: WorkerRecord, stored: Iterable[Death], held: Iterable[LostRun]) -> Death:
    """Leave out the leases that the worker has outlived, and the prefetched ones."""
    released = (
        run
        for death in stored
        if death.worker == worker.worker and not death.child_pid and death.at >= worker.seen_at
        for run in death.runs
    )
    runs = tuple(dict.fromkeys([*released, *held]))[: min(worker.slots, MAX_RUNS)]
    return Death(worker=worker.worker, at=worker.seen_at, runs=runs, memory=worker.memory)


def signal_name(death: Death) -> str | None:
    """Return the name of the signal that has killed the process, if it is known."""
    if death.exit_code is None or death.exit_code >= 0:
        return None
    with suppress(ValueError):
        return signal.Signals(-death.exit_code).name
    return str(-death.exit_code)


def format_memory(size: int) -> str:
    """Return bytes in the unit of --max-memory; "" if they are not known."""
    return f"{size / 2**20:.0f} MB" if size > 0 else ""


def has_worked(worker: WorkerRecord) -> bool:
    """Return False for a worker that ended soon without a call, as it does in a restart loop."""
    return bool(
        worker.in_flight or worker.succeeded_at or worker.seen_at - worker.started_at > 60_000
    )
