"""How do messages and tasks on PostgreSQL compare with PgQueuer, Celery and the Django queues?

Each contender enqueues one job per commit, and then runs one worker over loopback TCP. A cell has
the median and the spread of the rounds. A row named "a / b" has ratios, calculated within rounds.
`scripts/postgresql/measure.py` describes the timing, and `floor.py` beside it the floor.

To repeat one pair, set MQLITE_BENCHMARK_CONTENDERS=messages,pgqueuer and MQLITE_BENCHMARK_ROUNDS=1.
"""

import statistics

from benchmarks.measure import Row
from benchmarks.peers.peers import ROUNDS
from benchmarks.peers.postgresql_contenders import CONTENDERS, running_servers, select

Rounds = list[dict[str, float]]
"""The figures of each round, by column."""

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
    contenders = select(CONTENDERS)
    measured: dict[str, Rounds] = {key: [] for key in contenders}
    with running_servers(redis="celery" in contenders) as servers:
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


def ratios(our_rounds: Rounds, their_rounds: Rounds) -> Rounds:
    return [
        {column: ours[column] / theirs[column] for column in ours.keys() & theirs.keys()}
        for ours, theirs in zip(our_rounds, their_rounds, strict=True)
    ]


def cells(rounds: Rounds, decimals: dict[str, int]) -> dict[str, str]:
    return {
        column: cell([figures[column] for figures in rounds if column in figures], places)
        for column, places in decimals.items()
    }


def cell(values: list[float], places: int) -> str:
    """Return the median and the spread, or a dash without values."""
    if not values:
        return "–"
    median, low, high = (f"{pick(values):.{places}f}" for pick in (statistics.median, min, max))
    return f"{median} ({low}–{high})"
