"""The parts of `peers` and `postgresql_peers`, which run with a new project's settings.

- real: each task calls `get()` and `create()` once, and every row must exist exactly once;
- persistent: the same with persistent connections, for every contender;
- noop: the tasks do nothing;
- bulk: the real task written for lists of 100, with persistent connections for every contender.

Each contender drains a backlog with its own worker command, eight tasks at a time. The rate is that
from the first finished task to the last. `scripts/peer_app/settings.py` has the settings, and
`scripts/with_django.py` and `scripts/with_lists.py` the commands.

To repeat one pair, set MQLITE_BENCHMARK_PARTS=real, MQLITE_BENCHMARK_CONTENDERS=tasks,huey and
MQLITE_BENCHMARK_ROUNDS=1.
"""

import subprocess
import sys
from collections.abc import Callable
from typing import Any

from benchmarks.measure import Row
from benchmarks.peers.contenders import BULK, ENVIRONMENT, FREE_THREADED, Contender
from benchmarks.peers.packages import prepare
from benchmarks.peers.rounds import ROUNDS, cell, selected_keys

Measure = Callable[[Contender], dict[str, Any]]
"""A function that measures a contender once, on a new database."""

RATE, RATIO = "tasks/s", "django-mqlite, times as fast"

CONTENDERS = {
    "tasks": ("django-mqlite", "django-mqlite", "with_django.Tasks"),
    "prefetch": ("django-mqlite, --prefetch 64", "django-mqlite", "with_django.Prefetch"),
    "pinned": ("django-mqlite, pinned to one core", "django-mqlite", "with_django.Pinned"),
    "one-thread": ("django-mqlite, --threads 1", "django-mqlite", "with_django.OneThread"),
    "one-thread-prefetch": (
        "django-mqlite, --threads 1 --prefetch 64",
        "django-mqlite",
        "with_django.OneThreadPrefetch",
    ),
    "free-threaded": ("django-mqlite, free-threaded Python", "django-mqlite", "with_django.Tasks"),
    "loop": ("a plain loop", "django", "with_django.Loop"),
    "huey": ("Huey", "huey", "with_django.Huey"),
    "celery": ("Celery on Redis", "celery", "with_django.Celery"),
    "pgqueuer": ("PgQueuer", "pgqueuer", "with_pgqueuer.Jobs"),
    "django-tasks-db": ("django-tasks-db", "django-tasks-db", "with_django.TasksDb"),
    "procrastinate": ("procrastinate", "procrastinate", "with_django.Procrastinate"),
    "django-ox": ("django-ox", "django-ox", "with_django.Ox"),
    "dj-queue": ("dj-queue", "dj-queue", "with_django.DjQueue"),
    "django-q2": ("django-q2", "django-q2", "with_django.Q2"),
    "steady-queue": ("steady-queue", "steady-queue", "with_django.SteadyQueue"),
    "lists": ("django-mqlite", "django-mqlite", "with_lists.Tasks"),
    "list-loop": ("a plain loop", "django", "with_lists.Loop"),
    "batches": ("celery-batches on Redis", "celery-batches", "with_lists.Batches"),
    "batches-no-results": (
        "celery-batches on Redis, no results",
        "celery-batches",
        "with_lists.BatchesWithoutResults",
    ),
    "vtasks": ("django-vtasks, no results", "django-vtasks", "with_lists.Vtasks"),
    "vtasks-redis": (
        "django-vtasks on Redis, no results",
        "django-vtasks",
        "with_lists.VtasksOnRedis",
    ),
}
"""The name, the package and the class of each contender."""

ENVIRONMENTS = {
    "free-threaded": FREE_THREADED,
    **dict.fromkeys(("batches", "batches-no-results", "vtasks", "vtasks-redis"), BULK),
}
"""The environment of each contender that has another than the common one."""

PARTS = {"real": "real", "persistent": "persistent", "noop": "no-op", "bulk": "bulk"}
"""The label of each part."""


def prepare_contenders(backlogs: dict[str, dict[str, int]]) -> list[str]:
    """Install the selected contenders of the selected parts, and return their keys."""
    parts = selected_keys(PARTS, kind="part")
    keys = [key for key in selected_keys(CONTENDERS) if any(key in backlogs[p] for p in parts)]
    if "free-threaded" in keys and (reason := prepare(FREE_THREADED)):
        print(f"Leaving out the free-threaded worker: its environment {reason}.", file=sys.stderr)
        keys.remove("free-threaded")
    for environment in {ENVIRONMENTS.get(key, ENVIRONMENT) for key in keys}:
        if reason := prepare(environment):
            raise SystemExit(f"The environment of the peers {reason}.")
    return keys


def rows(backlogs: dict[str, dict[str, int]], keys: list[str], measure: Measure) -> list[Row]:
    """Return the rows of the selected parts, for the contenders with these keys."""
    selected = {
        part: {key: backlog for key, backlog in backlogs[part].items() if key in keys}
        for part in selected_keys(PARTS, kind="part")
    }
    if not any(selected.values()):
        raise SystemExit("The selected parts have none of the selected contenders.")
    return [row for part in selected for row in part_rows(part, selected[part], measure)]


def contender(key: str, part: str, backlog: int) -> Contender:
    name, package, class_name = CONTENDERS[key]
    if part == "bulk" and not class_name.startswith("with_lists."):
        name += ", one call at a time"
    return Contender(
        name=name,
        package=package,
        class_name=class_name,
        measurement=part,
        backlog=backlog,
        environment=ENVIRONMENTS.get(key, ENVIRONMENT),
    )


def part_rows(part: str, backlogs: dict[str, int], measure: Measure) -> list[Row]:
    """Measure the contenders in alternating rounds; return their rates and the ratios."""
    contenders = {key: contender(key, part, backlog) for key, backlog in backlogs.items()}
    measured = measure_rounds(contenders, measure)
    ours = "lists" if part == "bulk" else "tasks"
    return [
        {
            "name": f"{PARTS[part]}: {contenders[key].name}",
            "version": contenders[key].version(),
            **figures(rounds, [] if key == ours else measured.get(ours, [])),
        }
        for key, rounds in measured.items()
    ]


def measure_rounds(
    contenders: dict[str, Contender], measure: Measure
) -> dict[str, list[dict[str, Any]]]:
    """Return the rounds of each contender; none of them if one has failed."""
    measured: dict[str, list[dict[str, Any]]] = {key: [] for key in contenders}
    remaining = dict(contenders)
    for _ in range(ROUNDS):
        for key in list(remaining):
            try:
                measured[key].append(measure(contenders[key]))
            except (SystemExit, subprocess.TimeoutExpired) as error:
                print(error, file=sys.stderr)
                measured[key].clear()
                del remaining[key]
    return measured


def figures(rounds: list[dict[str, Any]], our_rounds: list[dict[str, Any]]) -> Row:
    """Return the cells of a contender, with the ratios calculated within rounds."""
    rates = [run["jobs/s"] for run in rounds]
    ratios = [ours["jobs/s"] / rate for ours, rate in zip(our_rounds, rates, strict=False)]
    return {
        RATE: cell(rates, 0) if rates else "failed",
        RATIO: cell(ratios, 2),
        "notes": notes(rounds[0]) if rounds else "",
    }


def notes(run: dict[str, Any]) -> str:
    lists = f"; lists of {run['list length']:.0f}" if "list length" in run else ""
    return run["durability"] + lists
