"""How do workflows compare with DBOS and with Celery's chains and chords, on both databases?

Each contender has one worker with a concurrency of 8. It runs 500 steps in one run, 10 steps in
each of 100 runs, 50 children one after another ("calls"), and fan-outs of 1,000 and 10,000
children. Every result is checked. A cell has the median and the spread of the rounds.
`scripts/postgresql/flows/` has the workflows and the timing.

A step of django-mqlite or DBOS runs in the thread of its run. A step of Celery is a task, so it
does the work of a call.

django-mqlite and DBOS sync each step and each child's result to the disk. Redis, with its default
settings, syncs none of them, so a crash of Redis can lose Celery's tasks and results.

The fan-out of 10,000 is left out if that of 1,000 took over a tenth of MQLITE_BENCHMARK_SECONDS
(45). To repeat one pair, set MQLITE_BENCHMARK_CONTENDERS=mqlite,dbos and MQLITE_BENCHMARK_ROUNDS=1.
"""

import os
import sys
from typing import NamedTuple

from benchmarks.measure import Row
from benchmarks.peers.contenders import TIMEOUT
from benchmarks.peers.packages import Environment, versions
from benchmarks.peers.rounds import ROUNDS, Rounds, cells, selected_keys
from benchmarks.peers.servers import running_servers

SECONDS = float(os.environ.get("MQLITE_BENCHMARK_SECONDS", "45"))
CONCURRENCY = 8

# django-mqlite is not installed: it is imported from this checkout.
ENVIRONMENT = Environment(
    name="workflows",
    packages=(
        *("dbos==3.9.0", "celery[redis]==5.7.0"),
        *("Django~=6.1.0", "psycopg[binary]", "psutil", "cronsim"),
    ),
)


class Contender(NamedTuple):
    """A row of the table, with the arguments for `scripts/postgresql/flows`."""

    name: str
    package: str
    module: str
    database: str


CONTENDERS = {
    "celery": Contender("Celery on Redis", "celery", "with_celery", "redis"),
    "mqlite": Contender("workflows on PostgreSQL", "django-mqlite", "with_mqlite", "postgresql"),
    "dbos": Contender("DBOS on PostgreSQL", "dbos", "with_dbos", "postgresql"),
    "mqlite-sqlite": Contender("workflows on SQLite", "django-mqlite", "with_mqlite", "sqlite"),
    "dbos-sqlite": Contender("DBOS on SQLite", "dbos", "with_dbos", "sqlite"),
}

DECIMALS = {
    "1 run, steps/s": 0,
    "100 runs, steps/s": 0,
    "1 run, calls/s": 0,
    "1,000 children, s": 2,
    "10,000 children, s": 1,
    "1,000 children, MB": 0,
    "10,000 children, MB": 0,
}
"""The columns, with the decimal places of their figures. MB: the worker's largest process."""


def run() -> list[Row]:
    measured: dict[str, Rounds] = {key: [] for key in selected_keys(CONTENDERS)}
    with running_servers(redis="celery" in measured, peers=ENVIRONMENT) as servers:
        for _ in range(ROUNDS):
            for key, rounds in measured.items():
                name, _, module, database = CONTENDERS[key]
                arguments = (module, database, str(CONCURRENCY), str(SECONDS))
                command = [ENVIRONMENT.python, "-m", "flows", *arguments]
                rounds.append(servers.run(name, command, timeout=TIMEOUT + SECONDS))
    return [row(CONTENDERS[key], rounds) for key, rounds in measured.items()]


def row(contender: Contender, rounds: Rounds) -> Row:
    python = sys.executable if contender.package == "django-mqlite" else ENVIRONMENT.python
    version = versions(python, contender.package).partition(", ")[0]
    return {"name": contender.name, "version": version, **cells(rounds, DECIMALS)}
