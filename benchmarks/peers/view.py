"""What does a site on SQLite pay for django-mqlite, django-ox or dj-queue, compared with no queue?

Each contender is a project from `startproject` with DEBUG off, its package's setup, and compiled
bytecode. Only django-mqlite's setup changes DATABASES. A new process calls `django.setup()`, and
then sends one request after another to the WSGI or the ASGI application, without a server.
Three more requests each follow a pause, in which the engine closes its spare connection.

SQLite's last connection moves the WAL into the file and deletes it, so saving a row is also timed
beside the package's idle worker. Enqueues are timed without it, because it would run their tasks.
Memory is the proportional set size, and a worker's figure includes all its processes.
The ratios are relative to the first column that has a figure.
"""

from collections.abc import Callable
from typing import Any

from benchmarks.measure import Row
from benchmarks.peers.contenders import ENVIRONMENT, Contender
from benchmarks.peers.packages import prepare
from benchmarks.peers.peers import measure_on_sqlite
from benchmarks.peers.rounds import ROUNDS, cell, selected_keys

REQUESTS = 100
"""Requests to each view in a round, whose median is that round's figure."""

CONTENDERS = {
    "none": ("no queue", "django", "with_django.NoQueue"),
    "django-ox": ("django-ox", "django-ox", "with_django.Ox"),
    "tasks": ("django-mqlite", "django-mqlite", "with_django.Tasks"),
    "dj-queue": ("dj-queue", "dj-queue", "with_django.DjQueue"),
}

FIGURES = {
    "read": ("a view that reads a row, ms", 1),
    "save": ("a view that saves a row, ms", 1),
    "save beside worker": ("the same while a worker runs, ms", 1),
    "asgi read": ("reading under ASGI, ms", 1),
    "asgi save": ("saving under ASGI, ms", 1),
    "idle read": ("reading after a pause, ms", 1),
    "enqueue": ("an enqueue adds, ms", 1),
    "setup": ("`django.setup()`, ms", 0),
    "web memory": ("web process, MB", 0),
    "worker memory": ("idle worker, MB", 0),
}
"""The label and the decimal places of each figure."""

Figures = dict[str, float]


def run() -> list[Row]:
    if reason := prepare(ENVIRONMENT):
        raise SystemExit(f"The environment of the peers {reason}.")
    return rows(CONTENDERS, measure_on_sqlite)


def rows(
    known: dict[str, tuple[str, str, str]], measure: Callable[[Contender], dict[str, Any]]
) -> list[Row]:
    """Return a row for each figure and for its ratio to the first contender that has it."""
    contenders = [
        Contender(name=name, package=package, class_name=path, measurement="view", backlog=REQUESTS)
        for name, package, path in map(known.__getitem__, selected_keys(known))
    ]
    rounds = [{c.name: measure(c) for c in contenders} for _ in range(ROUNDS)]
    return [
        *(row(label, key, rounds, places) for key, (label, places) in FIGURES.items()),
        *(
            row(f"{key}, ratio", key, [relative(figures, key) for figures in rounds], 2)
            for key in FIGURES
        ),
        {"name": "version", **{c.name: c.version() for c in contenders}},
    ]


def relative(by_contender: dict[str, Figures], key: str) -> dict[str, Figures]:
    base = next((figures[key] for figures in by_contender.values() if key in figures), 1)
    return {
        name: {key: figures[key] / base} if key in figures else {}
        for name, figures in by_contender.items()
    }


def row(label: str, key: str, rounds: list[dict[str, Figures]], places: int) -> Row:
    values = {name: [r[name][key] for r in rounds if key in r[name]] for name in rounds[0]}
    return {"name": label, **{name: cell(figures, places) for name, figures in values.items()}}
