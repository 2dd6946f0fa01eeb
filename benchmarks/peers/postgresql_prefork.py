"""How does `celery worker -c 8` on mqlite:// compare with the same command on Redis?

One Django project changes only its broker and its result backend. Its database is PostgreSQL with
both brokers, and only PostgreSQL syncs each task and each result to the disk. CONN_MAX_AGE has
Django's default of 0. The parts are:

- real: the rate of tasks that read a row and write one;
- persistent: the same with CONN_MAX_AGE = None and CELERY_DB_REUSE_MAX;
- tasks: the rates of delay() and of tasks that only return a result, and the worker's memory;
- receiver: the same rate with a `task_postrun` receiver;
- connections: the worker's connections to PostgreSQL, when idle and when every task has queried;
- idle: the CPU time and the connections of an idle worker with `-c 32`;
- memory: the memory of `runworker --pool=processes --processes=8` after 200 tasks.

The rates are measured in pairs: a cell has the median and the spread of the rounds, and ratios are
calculated within rounds. The other parts run once. MB is the proportional set size of the whole
process tree. `scripts/postgresql/celery_project/prefork.py` has the measurements.

To repeat one pair, set MQLITE_BENCHMARK_PARTS=tasks and MQLITE_BENCHMARK_ROUNDS=1. To leave out
Redis, set MQLITE_BENCHMARK_CONTENDERS=postgresql. MQLITE_BENCHMARK_BACKLOG is the number of timed
tasks (1500).
"""

from benchmarks.measure import Row
from benchmarks.peers.postgresql_workflows import ENVIRONMENT
from benchmarks.peers.rounds import ROUNDS, Rounds, cell, ratios, selected_keys
from benchmarks.peers.servers import Servers, running_servers

STORES = {"redis": "Celery on Redis", "postgresql": "django-mqlite"}

PARTS = {
    "real": {"real tasks/s": 0},
    "persistent": {"real tasks/s with persistent connections": 0},
    "tasks": {"no-op tasks/s": 0, "delay()/s": 0, "worker, MB": 0},
    "receiver": {"no-op tasks/s with a receiver": 0},
    "connections": {"connections, idle": 0, "connections, every task querying": 0},
    "idle": {"idle -c 32, % of a core": 1, "idle -c 32, connections": 0},
    "memory": {"runworker with 8 processes, MB": 0},
}
"""The rows of each part, with the decimal places of their figures."""

TIMED, WITHOUT_REDIS = ("real", "persistent", "tasks", "receiver"), ("memory",)


def run() -> list[Row]:
    stores, parts = selected_keys(STORES), selected_keys(PARTS, kind="part")
    with running_servers(redis="redis" in stores, peers=ENVIRONMENT) as servers:
        return [row for part in parts for row in rows(part, measure(servers, part, stores))]


def measure(servers: Servers, part: str, stores: list[str]) -> dict[str, Rounds]:
    measured: dict[str, Rounds] = {store: [] for store in STORES}
    for _ in range(ROUNDS if part in TIMED else 1):
        for store in stores:
            if store != "redis" or part not in WITHOUT_REDIS:
                command = [ENVIRONMENT.python, "-m", "celery_project.prefork", store, part]
                measured[store].append(servers.run(f"{STORES[store]}: {part}", command))
    return measured


def rows(part: str, measured: dict[str, Rounds]) -> list[Row]:
    has_pairs = part in TIMED and all(measured.values())
    pairs = ratios(measured["postgresql"], measured["redis"]) if has_pairs else []
    return [
        {
            "name": name,
            **{STORES[store]: summary(measured[store], name, places) for store in STORES},
            "ratio": summary(pairs, name, 2),
        }
        for name, places in PARTS[part].items()
    ]


def summary(rounds: Rounds, name: str, places: int) -> str:
    """Return a cell, without the spread if there is only one round."""
    values = [figures[name] for figures in rounds]
    return f"{values[0]:.{places}f}" if len(values) == 1 else cell(values, places)
