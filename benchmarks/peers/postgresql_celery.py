"""How do the same Celery tasks run in Celery's worker on Redis, and in runworker on both databases?

One Django project changes only its database, its apps, its broker and its result backend. Its tasks
add 1 to a number. Every result is checked, and so is that each task ran once. A cell has the median
and the spread of the rounds. `scripts/postgresql/celery_project/` has the project and the timing.

Celery's default pool has one process per core. The solo pool runs one task at a time, and is faster
than processes or threads for tasks this short. runworker has its default of 8 threads. CONN_MAX_AGE
is None, except in the row with Django's default of 0.

SQLite and PostgreSQL sync each task and each result to the disk. Redis, with its default settings,
syncs none of them, so a crash of Redis can lose Celery's tasks and results.

MB is the proportional set size at the end, which counts shared pages once. The server is Redis or
PostgreSQL, with all its processes. Celery's beat, which runworker includes, is not running.

To repeat one pair, set MQLITE_BENCHMARK_CONTENDERS=celery,sqlite and MQLITE_BENCHMARK_ROUNDS=1.
"""

from benchmarks.measure import Row
from benchmarks.peers.postgresql_contenders import running_servers
from benchmarks.peers.postgresql_workflows import ENVIRONMENT
from benchmarks.peers.rounds import ROUNDS, Rounds, cells, selected_keys

CELERY, RUNWORKER = "celery --app=celery_project worker", "django runworker"

CONTENDERS = {
    "celery": ("Celery on Redis", "redis", CELERY),
    "sqlite": ("SQLite", "sqlite", RUNWORKER),
    "solo": ("Celery on Redis, solo pool", "redis", f"{CELERY} --pool=solo"),
    "postgresql": ("PostgreSQL", "postgresql", RUNWORKER),
    "postgresql-0": ("PostgreSQL, CONN_MAX_AGE = 0", "postgresql-0", RUNWORKER),
}
"""The name, the store and the worker of each row."""

DECIMALS = {
    "delay()/s": 0,
    "tasks/s": 0,
    "without results": 0,
    "worker, MB": 0,
    "server, MB": 0,
}
"""The columns, with the decimal places of their figures."""


def run() -> list[Row]:
    measured: dict[str, Rounds] = {key: [] for key in selected_keys(CONTENDERS)}
    with running_servers(redis=True, peers=ENVIRONMENT) as servers:
        for _ in range(ROUNDS):
            for key, rounds in measured.items():
                name, *arguments = CONTENDERS[key]
                command = [ENVIRONMENT.python, "-m", "celery_project", *arguments]
                rounds.append(servers.run(name, command))
    return [{"name": CONTENDERS[key][0], **cells(measured[key], DECIMALS)} for key in measured]
