"""How do real and no-op tasks on SQLite compare with Huey and the Django queues?

`new_project.py` describes the parts. The row for free-threaded Python needs `python3.15t` in PATH.
"""

from typing import Any

from benchmarks.measure import Row
from benchmarks.peers import contenders, new_project
from benchmarks.peers.contenders import read_figures, run_script

# django-mqlite runs next to the contenders that matter most, at nearly the same time.
BACKLOGS = {
    "real": {
        "loop": 2_000,
        "tasks": 1_500,
        "pinned": 1_500,
        "huey": 1_200,
        "one-thread-prefetch": 2_000,
        "free-threaded": 1_500,
        "django-tasks-db": 400,
        "django-ox": 300,
        "dj-queue": 300,
        "django-q2": 300,
        "steady-queue": 200,
    },
    "persistent": {
        "tasks": 1_500,
        "django-ox": 800,
        "huey": 1_500,
        "django-tasks-db": 600,
        "dj-queue": 400,
    },
    "noop": {"huey": 4_000, "tasks": 5_000, "prefetch": 10_000, "django-tasks-db": 500},
    "bulk": {"list-loop": 30_000, "vtasks": 15_000, "lists": 15_000, "huey": 1_200, "tasks": 1_200},
}
"""The tasks of each contender, enough for a few seconds."""


def run() -> list[Row]:
    keys = new_project.prepare_contenders(BACKLOGS)
    return new_project.rows(BACKLOGS, keys, measure_on_sqlite)


def measure_on_sqlite(contender: contenders.Contender) -> dict[str, Any]:
    return read_figures(contender.name, run_script(contender.command()))
