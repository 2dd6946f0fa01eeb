"""The command that lists the registered workers, and the processes that died: workers."""

from argparse import ArgumentParser
from collections import Counter
from typing import Any

from django_mqlite import timing
from django_mqlite.models import Queue
from django_mqlite.monitoring.statistics.deaths import format_memory, recent_deaths, signal_name
from django_mqlite.monitoring.statistics.slots import busy_slots, unstopped_calls
from django_mqlite.queue.workers import identity_of, is_live, registered_workers
from django_mqlite.timing import iso
from django_mqlite.types import Death, WorkerRecord
from django_mqlite.utils.formatting import queue_labels

from ..terminal.arguments import Options, Subcommand
from ..terminal.output import ERROR, Marked, Output, age, ago
from ..terminal.table import Column, text_column

WORKER_COLUMNS: tuple[Column | str, ...] = (
    "worker", "state", "seen", Column("busy", is_kept=True), "prefetch", "memory",
    text_column("queues"), "runs for",
)  # fmt: skip
DEATH_COLUMNS: tuple[Column | str, ...] = (
    "gone", "child", "seen", "memory", "ended by", Column("was running", is_kept=True),
)  # fmt: skip


def _worker_row(worker: WorkerRecord, state: str, busy: int) -> list[object]:
    return [
        worker.worker,
        Marked(state, "" if state in ("live", "stopping") else ERROR),
        ago(worker.seen_at),
        f"{busy}/{worker.slots}" if worker.queues and state != "dead" else None,
        worker.prefetch or None,
        format_memory(worker.memory) or None,
        ", ".join(queue_labels(worker.queues, worker.queue_slots)) or "none, reaps only",
        None if state == "dead" else age(worker.started_at),
    ]


def _worker_document(worker: WorkerRecord, state: str, busy: int) -> dict[str, Any]:
    return {
        "worker": worker.worker,
        "live": state in ("live", "stopping"),
        "stopping": state == "stopping",
        "host": worker.host,
        "pid": worker.pid,
        "queues": list(worker.queues),
        "slots": worker.slots,
        "queue_slots": worker.queue_slots,
        "prefetch": worker.prefetch,
        "in_flight": busy,
        "memory": worker.memory or None,
        "reaps": worker.reaps,
        "started_at": iso(worker.started_at),
        "seen_at": iso(worker.seen_at),
    }


def _death_row(death: Death) -> list[object]:
    code = None if death.exit_code is None else f"exit code {death.exit_code}"
    return [
        death.worker,
        str(death.child_pid) if death.child_pid else None,
        ago(death.at),
        format_memory(death.memory) or None,
        signal_name(death) or code,
        ", ".join(map(str, death.runs)) or None,
    ]


def _death_document(death: Death) -> dict[str, Any]:
    return {
        "worker": death.worker,
        "child_pid": death.child_pid or None,
        "seen_at": iso(death.at),
        "memory": death.memory or None,
        "exit_code": death.exit_code,
        "signal": signal_name(death),
        "running": [run._asdict() for run in death.runs],
    }


def _add_nothing(parser: ArgumentParser) -> None:
    """Add no arguments."""


def _state(worker: WorkerRecord) -> str:
    """Return "dead" if the process is known to have ended, and "lost" if it is only silent."""
    identity = identity_of(worker)
    if identity.is_here and identity.is_dead(seen_at=worker.seen_at):
        return "dead"
    state = "stopping" if worker.is_stopping else "live"
    return state if is_live(worker, now=timing.now_ms()) else "lost"


def _workers(options: Options, output: Output) -> None:
    using = Queue.objects.db_manager(options["database"]).database
    workers = registered_workers(using)
    states = {worker.worker: _state(worker) for worker in workers}
    alive = [name for name, state in states.items() if state != "dead"]
    busy = Counter(busy_slots(using, alive))
    busy.update({worker.worker: worker.receivers for worker in workers if worker.worker in alive})
    busy.update(worker for worker in unstopped_calls(using) if worker in alive)
    # The leases beyond the slots are those of prefetched messages.
    rows = [(w, states[w.worker], min(busy[w.worker], w.slots)) for w in workers]
    deaths = recent_deaths(using)
    output.answer_table(
        {
            "workers": [_worker_document(*row) for row in rows],
            "deaths": list(map(_death_document, deaths)),
        },
        WORKER_COLUMNS,
        [_worker_row(*row) for row in rows],
        empty="No worker is registered.",
    )
    if deaths and not output.as_json:
        output.line(None, "")
        output.answer_table(None, DEATH_COLUMNS, list(map(_death_row, deaths)), empty="")


# fmt: off
SUBCOMMANDS = (
    Subcommand("workers", "List the workers, how busy they are, and the processes that died.",
        _workers, _add_nothing, "mqlite workers"),
)
# fmt: on
