"""How does `runworker --pool processes` compare with Celery's prefork pool, at eight children?

The project and its tasks are those of `postgresql_celery`. Each backlog is released when all eight
children are running, so their startup is not timed. A cell has the median and the spread of the
rounds. A row named "a / b" has ratios, calculated within rounds.

SQLite and PostgreSQL sync each task and each result to the disk, and Redis syncs none of them.
MB is the proportional set size of the whole process tree at the end.

To repeat one pair, set MQLITE_BENCHMARK_CONTENDERS=celery,sqlite and MQLITE_BENCHMARK_ROUNDS=1.
"""

from benchmarks.measure import Row
from benchmarks.peers.peers import ROUNDS
from benchmarks.peers.postgresql_celery import CELERY, RUNWORKER
from benchmarks.peers.postgresql_contenders import running_servers, selected_keys
from benchmarks.peers.postgresql_peers import Rounds, cells, ratios
from benchmarks.peers.postgresql_workflows import ENVIRONMENT

POOL = f"{RUNWORKER} --pool=processes --processes=8"

CONTENDERS = {
    "sqlite": ("SQLite", "sqlite", POOL),
    "celery": ("Celery on Redis", "redis", f"{CELERY} --pool=prefork --concurrency=8"),
    "postgresql": ("PostgreSQL", "postgresql", POOL),
}
"""The name, the store and the worker of each row."""

COLUMNS = ("tasks/s", "without results", "worker, MB", "server, MB")


def run() -> list[Row]:
    measured: dict[str, Rounds] = {key: [] for key in selected_keys(CONTENDERS)}
    with running_servers(redis="celery" in measured, peers=ENVIRONMENT) as servers:
        for _ in range(ROUNDS):
            for key, rounds in measured.items():
                name, *arguments = CONTENDERS[key]
                command = [ENVIRONMENT.python, "-m", "celery_project.prefork", *arguments]
                rounds.append(servers.run(name, command))
    rows = [row(CONTENDERS[key][0], rounds, places=0) for key, rounds in measured.items()]
    if celery := measured.pop("celery", None):
        for key, rounds in measured.items():
            rows.append(row(f"{CONTENDERS[key][0]} / Celery", ratios(rounds, celery), places=2))
    return rows


def row(name: str, rounds: Rounds, *, places: int) -> Row:
    return {"name": name, **cells(rounds, dict.fromkeys(COLUMNS, places))}
