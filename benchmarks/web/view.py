"""What does enqueueing a task add to a view that saves a row, with a new project's settings?

With CONN_MAX_AGE=0, each request opens a connection, so its enqueue is the first on that
connection. The rows for an open connection show the cost with CONN_MAX_AGE or a pool.
Each ratio is the rate of a row divided by that of the same work without the queue, within a round.
The server's CPU time is that of the statements, without connecting, and is measured on Linux only.
"""

import statistics
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from django.core.handlers.wsgi import WSGIHandler
from django.db import connection, models
from django.http import HttpRequest, HttpResponse
from django.test import RequestFactory, override_settings
from django.urls import path

from benchmarks.handlers import nothing
from benchmarks.measure import ROUNDS, Row
from django_mqlite import enqueue
from django_mqlite.models import Queue
from django_mqlite.transactions.notifier import open_notifier

CONNECTIONS = 30
CALLS = 300
"""New connections, and calls on an open one, for each row in a round."""

Work = Callable[[], object]


class Cost(NamedTuple):
    """Milliseconds per call."""

    elapsed: float
    client_cpu: float
    server_cpu: float


class Signup(models.Model):
    email = models.CharField(max_length=100)

    class Meta:
        app_label = "benchmarks"

    def __str__(self) -> str:
        return self.email


def create() -> None:
    Signup.objects.create(email="ada@example.com")


def save(request: HttpRequest) -> HttpResponse:
    create()
    return HttpResponse()


def save_and_enqueue(request: HttpRequest) -> HttpResponse:
    create()
    nothing.enqueue()
    return HttpResponse()


urlpatterns = [path("save", save), path("enqueue", save_and_enqueue)]

CALLED: dict[str, Work] = {
    "create()": create,
    "task.enqueue()": nothing.enqueue,
    "enqueue()": partial(enqueue, "default", {"email": "ada@example.com"}),
}


def run() -> list[Row]:
    Queue.objects.create_queue("default")
    with connection.schema_editor() as editor:
        editor.create_model(Signup)
    connection.settings_dict["CONN_MAX_AGE"] = 0
    connection.close()
    with override_settings(ROOT_URLCONF=__name__), second_connection():
        return [
            *compare("view", views(), on_new_connections),
            *compare("new connection", CALLED, partial(on_new_connections, connects=True)),
            *compare("open connection", CALLED, on_open_connection),
            *compare("open connection, idle worker", CALLED, beside_idle_worker),
        ]


@contextmanager
def second_connection() -> Iterator[None]:
    """Keep the database open, as a worker does: SQLite's last connection deletes the WAL."""
    with closing(connection.copy()) as other:
        other.introspection.table_names()
        yield


def views() -> dict[str, Work]:
    """Return requests to the WSGI application. Django's test client would keep the connection."""
    application = WSGIHandler()

    def get(url: str) -> None:
        with closing(application(RequestFactory().get(url).environ, lambda *_: None)) as response:
            if response.status_code != 200:
                raise SystemExit(f"{url} returned the status {response.status_code}.")

    return {"save a row": partial(get, "/save"), "save and enqueue": partial(get, "/enqueue")}


def compare(
    label: str, contenders: Mapping[str, Work], measure: Callable[[Work], Cost]
) -> list[Row]:
    """Return the medians of alternating rounds. The first contender is the base of the ratios."""
    rounds = [list(map(measure, contenders.values())) for _ in range(ROUNDS)]
    rows: list[Row] = []
    for index, name in enumerate(contenders):
        cost = median(costs[index] for costs in rounds)
        ratios = [costs[0].elapsed / costs[index].elapsed for costs in rounds]
        rows.append(
            {
                "name": f"{label}: {name}",
                "ms": round(cost.elapsed, 2),
                "client CPU ms": round(cost.client_cpu, 2),
                "server CPU ms": round(cost.server_cpu, 2) or "",
                "ratio": round(statistics.median(ratios), 2),
                "spread": f"{min(ratios):.2f}–{max(ratios):.2f}",
            }
        )
    return rows


def median(costs: Iterable[Cost]) -> Cost:
    return Cost(*map(statistics.median, zip(*costs, strict=True)))


def on_new_connections(work: Work, *, connects: bool = False) -> Cost:
    """Measure single calls. With `connects`, connecting is not part of the measurement."""
    costs = []
    for _ in range(CONNECTIONS):
        connection.close()
        if connects:
            connection.ensure_connection()
        costs.append(cost_of(work, calls=1))
    return median(costs)


def on_open_connection(work: Work) -> Cost:
    cost_of(work, calls=CALLS // 10)  # the first calls fill the connection's caches
    return cost_of(work, calls=CALLS)


def beside_idle_worker(work: Work) -> Cost:
    """Measure while a worker's notifier is open, so that each enqueue has to notify it."""
    with closing(open_notifier("default")):
        return on_open_connection(work)


def cost_of(work: Work, *, calls: int) -> Cost:
    server, client, started = server_cpu_seconds(), time.process_time(), time.perf_counter()
    for _ in range(calls):
        work()
    elapsed, client = time.perf_counter() - started, time.process_time() - client
    totals = elapsed, client, server_cpu_seconds() - server
    return Cost(*(seconds * 1_000 / calls for seconds in totals))


def server_cpu_seconds() -> float:
    """Return the CPU time of the connection's PostgreSQL process, or 0 if it cannot be read."""
    if connection.vendor != "postgresql" or connection.connection is None:
        return 0
    process = Path("/proc", str(connection.connection.info.backend_pid))
    if not process.exists():
        return 0
    while (process / "stat").read_text().split()[2] == "R":  # the figure lags while it runs
        time.sleep(0)
    return int((process / "schedstat").read_text().split()[0]) / 1e9
