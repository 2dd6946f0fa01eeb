"""How fast does one task lead to the next, compared with Celery on Redis?

Each case is timed from its call, sending included, until its last task starts, beside an idle
`celery worker -c 8`. A workflow's 50 children run in `runworker`, and are compared with the chain.
The databases sync every commit, and Redis syncs nothing. Ratios are calculated within a round.
"""

from benchmarks.measure import Row
from benchmarks.peers.postgresql_workflows import ENVIRONMENT
from benchmarks.peers.rounds import ROUNDS, Rounds, cells, ratios
from benchmarks.peers.servers import Servers, running_servers

CELERY = "celery --app=celery_project worker --concurrency=8"

DATABASES = {"postgresql": "PostgreSQL", "sqlite": "SQLite"}

CHAIN, CALLS = "chain of 50", "50 flow.call()"
DECIMALS = dict.fromkeys((CHAIN, "chord of 1,000", CALLS), 2)


def run() -> list[Row]:
    measured: dict[str, Rounds] = {store: [] for store in ("postgresql", "redis", "sqlite")}
    with running_servers(redis=True, peers=ENVIRONMENT) as servers:
        for _ in range(ROUNDS):
            for store, rounds in measured.items():
                rounds.append(measure(servers, store))
    baseline = [{**figures, CALLS: figures[CHAIN]} for figures in measured["redis"]]
    rows = {"Celery on Redis, s": measured["redis"]}
    for store, name in DATABASES.items():
        rows[f"{name}, s"] = measured[store]
        rows[f"{name}, times as fast"] = ratios(baseline, measured[store])
    return [{"name": name, **cells(rounds, DECIMALS)} for name, rounds in rows.items()]


def measure(servers: Servers, store: str) -> dict[str, float]:
    def script(*arguments: str) -> dict[str, float]:
        return servers.run(store, [ENVIRONMENT.python, "-m", *arguments])

    if store == "redis":
        return script("celery_project.continuations", store, CELERY)
    calls = script("flows.continuations", "with_mqlite", store, "8", "0")
    return calls | script("celery_project.continuations", store, CELERY)
