"""The command that lists the registered workers: workers."""

from argparse import ArgumentParser

from django_mqlite import timing
from django_mqlite.formatting.workers import queue_labels
from django_mqlite.models import Queue
from django_mqlite.timing import iso
from django_mqlite.types import WorkerRecord
from django_mqlite.verbs.statistics.workers import is_live, registered_workers

from .arguments import Options, Subcommand
from .output import (
    ERROR,
    Marked,
    Output,
    age,
    ago,
)
from .table import Column, text_column

WORKER_COLUMNS: tuple[Column | str, ...] = (
    "worker", "state", "seen", Column("busy", is_kept=True), text_column("queues"), "runs for",
)  # fmt: skip


def _worker_row(worker: WorkerRecord, *, now: int) -> list[object]:
    live = is_live(worker, now=now)
    return [
        worker.worker,
        Marked("live", "") if live else Marked("lost", ERROR),
        ago(worker.seen_at),
        f"{worker.in_flight}/{worker.slots}" if worker.queues else None,
        ", ".join(queue_labels(worker.queues, worker.queue_slots)) or "none, reaps only",
        age(worker.started_at),
    ]


def _add_nothing(parser: ArgumentParser) -> None:
    """Add no arguments."""


def _workers(options: Options, output: Output) -> None:
    now = timing.now_ms()
    workers = registered_workers(Queue.objects.db_manager(options["database"]).database)
    output.answer_table(
        {
            "workers": [
                {
                    "worker": worker.worker,
                    "live": is_live(worker, now=now),
                    "host": worker.host,
                    "pid": worker.pid,
                    "queues": list(worker.queues),
                    "slots": worker.slots,
                    "queue_slots": worker.queue_slots,
                    "in_flight": worker.in_flight,
                    "reaps": worker.reaps,
                    "started_at": iso(worker.started_at),
                    "seen_at": iso(worker.seen_at),
                }
                for worker in workers
            ]
        },
        WORKER_COLUMNS,
        [_worker_row(worker, now=now) for worker in workers],
        empty="No worker is registered.",
    )


# fmt: off
SUBCOMMANDS = (
    Subcommand("workers", "List the registered workers, their queues and how busy they are.",
        _workers, _add_nothing, "mqlite workers"),
)
# fmt: on
