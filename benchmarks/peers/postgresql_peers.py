"""How do real and no-op tasks on PostgreSQL compare with Celery, PgQueuer and the Django queues?

`new_project.py` describes the parts "real" and "prefetch". In the part "noop", each contender has
persistent connections, enqueues one job per commit, and then runs one worker. A row named "a / b"
has ratios. `scripts/measure.py` describes the timing, and `scripts/postgresql/floor.py` the floor.

The servers use loopback TCP. A cell has the median and the spread of the rounds, and ratios are
calculated within rounds. To repeat one pair, set MQLITE_BENCHMARK_PARTS=real,
MQLITE_BENCHMARK_CONTENDERS=tasks,celery and MQLITE_BENCHMARK_ROUNDS=1.
"""

from benchmarks.measure import Row
from benchmarks.peers import new_project
from benchmarks.peers.postgresql_contenders import CONTENDERS, Servers, running_servers
from benchmarks.peers.rounds import ROUNDS, Rounds, cells, ratios, selected_keys

# django-mqlite runs between the two contenders that matter most, at nearly the same time.
BACKLOGS = {
    "real": {
        "loop": 1_500,
        "tasks": 800,
        "celery": 400,
        "django-tasks-db": 250,
        "procrastinate": 400,
        "django-ox": 400,
        "dj-queue": 300,
    },
    "prefetch": {"pgqueuer": 10_000, "prefetch": 10_000, "tasks": 5_000},
}
"""The tasks of each contender, enough for a few seconds."""

DECIMALS = {"enqueues/s": 0, "jobs/s": 0, "call to start, ms": 1}
"""The columns, with the decimal places of their figures."""

RATIOS = {
    "messages / floor": ("messages", "floor"),
    "messages / PgQueuer": ("messages", "pgqueuer"),
    "messages, 64 / PgQueuer, 8": ("messages-64", "pgqueuer"),
    "messages, 64 / PgQueuer, 64": ("messages-64", "pgqueuer-64"),
    "tasks / Celery": ("tasks", "celery"),
    "tasks / Model.objects.create()": ("tasks", "create"),
    "tasks / procrastinate": ("tasks", "procrastinate"),
    "tasks / django-ox": ("tasks", "django-ox"),
}


def run() -> list[Row]:
    keys = selected_keys([*new_project.CONTENDERS, *CONTENDERS])
    with running_servers(redis="celery" in keys) as servers:
        rows = new_project.rows(BACKLOGS, keys, servers.measure)
        if "noop" in new_project.selected_parts():
            rows += noop_rows(keys, servers)
    return new_project.as_one_table(rows)


def noop_rows(keys: list[str], servers: Servers) -> list[Row]:
    contenders = {key: contender for key, contender in CONTENDERS.items() if key in keys}
    measured: dict[str, Rounds] = {key: [] for key in contenders}
    for _ in range(ROUNDS):
        for key, contender in contenders.items():
            measured[key].append(servers.measure(contender))
    rows = [
        {"name": contender.name, "version": contender.version(), **cells(measured[key], DECIMALS)}
        for key, contender in contenders.items()
    ]
    return rows + ratio_rows(measured)


def ratio_rows(measured: dict[str, Rounds]) -> list[Row]:
    """Return a row for each ratio whose two contenders were measured."""
    decimals = dict.fromkeys(DECIMALS, 2)
    return [
        {"name": name, "version": "", **cells(ratios(measured[ours], measured[theirs]), decimals)}
        for name, (ours, theirs) in RATIOS.items()
        if ours in measured and theirs in measured
    ]
