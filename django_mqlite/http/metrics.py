"""Metrics for Prometheus, from the database and from the counts of this process.

`metrics` is a view for any project. A broker serves the same at /metrics, and a worker with
--metrics-port. The names that begin with `mqlite_` are those of mqlite.

A broker writes its clients' completions to the database when it is scraped, when it stops, and
every 15 s while clients complete messages. A killed broker, or a WSGI process that ends, loses the
rest.

The label `task` is bounded: see MAX_TASKS in monitoring/statistics/task_counter.py.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from functools import cache, partial
from typing import Any
from wsgiref.simple_server import WSGIServer
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

from django.contrib.auth.decorators import login_not_required
from django.core.exceptions import ImproperlyConfigured
from django.db import Error, connections
from django.http import HttpRequest, HttpResponse
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_safe

from .. import timing
from ..exceptions import MqliteError
from ..models import AccessKey, Queue, Schedule
from ..monitoring.health import find_problems
from ..monitoring.statistics.client_counts import ClientCounts
from ..monitoring.statistics.counting import Durations
from ..monitoring.statistics.delivery_stats import counted_deliveries, delivery_totals
from ..monitoring.statistics.queues import oldest_enqueued_at
from ..monitoring.statistics.slots import busy_slots
from ..monitoring.statistics.task_stats import counted_runs, stats_by_task
from ..queue.upkeep.storage import DatabaseFile, DatabaseServer, storage
from ..queue.workers import live_workers
from ..routers import queue_alias
from ..schedules.statuses import declared_statuses
from ..signals import message_completed
from ..transactions import service_connection
from ..types import QueueStats, ScheduleStatus
from ..utils.extras import describe_extra
from ..utils.foreign_code import get_logger

try:
    from prometheus_client import CollectorRegistry, Histogram, generate_latest, start_http_server
    from prometheus_client.core import (
        CounterMetricFamily,
        GaugeMetricFamily,
        HistogramMetricFamily,
        Metric,
    )
    from prometheus_client.exposition import CONTENT_TYPE_PLAIN_0_0_4, make_wsgi_app
    from prometheus_client.registry import Collector
except ImportError as error:
    raise ImproperlyConfigured(f"Metrics need {describe_extra('metrics')}.") from error

logger = get_logger("django_mqlite.http")

RPC_BUCKETS = (
    *(0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 20.0),
)
"""The upper bounds of the durations of RPCs in seconds; a long poll takes up to 20 s."""

DOUBLINGS = range(0, 24, 2)
"""The upper bounds of waits and runs, in powers of two of a millisecond: 1 ms to 70 minutes."""

type Samples = Mapping[tuple[str, ...], float]
"""The values of a metric by the values of its labels."""


class ProcessCounts(Collector):
    """The RPCs of a broker in this process, and the completions that it has yet to write."""

    def __init__(self) -> None:
        self._rpcs = Histogram(
            "mqlite_rpc_duration_seconds",
            "Duration of the RPCs of this broker.",
            ["rpc"],
            buckets=RPC_BUCKETS,
            registry=None,
        )
        self._histogram_of = cache(self._rpcs.labels)
        self.completions = ClientCounts()

    def collect(self) -> Iterator[Metric]:
        """Yield the durations, without the time at which each series began, which mqlite lacks."""
        for metric in self._rpcs.collect():
            metric.samples = [s for s in metric.samples if not s.name.endswith("_created")]
            yield metric

    def observe_rpc(self, rpc: str, seconds: float) -> None:
        """Count an RPC, by its name such as "QueueService/Send"."""
        self._histogram_of(rpc).observe(seconds)

    def count_completions(self) -> None:
        """Count the messages that clients of this broker complete. Repeating the call is safe."""
        message_completed.connect(self.completions.count, dispatch_uid="django_mqlite.metrics")


process_counts = ProcessCounts()


class DatabaseCollector(Collector):
    """The metrics that are read from the database at each scrape."""

    def __init__(self, using: str) -> None:
        self._using = using

    def collect(self) -> Iterator[Metric]:
        """Yield every metric."""
        queues = Queue.objects.db_manager(self._using)
        stats = queues.stats()
        yield from _depths(stats)
        enqueued_at = {row.queue: oldest_enqueued_at(self._using, row.queue) for row in stats}
        yield _queue_gauges(
            "mqlite_queue_oldest_message_age_ms",
            "Age of the oldest active or locked message of the queue; 0 without one.",
            {queue: _age_ms(at) for queue, at in enqueued_at.items()},
        )
        yield from self._deliveries(stats)
        yield from self._tasks(stats)
        yield from self._workers(stats)
        yield from self._schedules()
        yield _gauges(
            "django_mqlite_problem",
            "1 for each problem that makes `mqlite health` fail.",
            {(p.code, p.queue, p.task, p.schedule): 1 for p in find_problems(self._using)},
            labels=["code", "queue", "task", "schedule"],
        )
        yield from self._database()

    def _deliveries(self, stats: list[QueueStats]) -> Iterator[Metric]:
        deliveries = counted_deliveries(self._using)
        totals = {row.queue: delivery_totals(deliveries, row.queue) for row in stats}
        yield _counter(
            "mqlite_messages_completed",
            "Messages completed, by workers and by clients of the broker.",
            {
                (queue,): total.by_outcome["completed"] + total.completed_by_clients
                for queue, total in totals.items()
            },
            labels=["queue"],
        )
        yield _counter(
            "django_mqlite_deliveries",
            "Deliveries of workers, by outcome.",
            {
                (queue, outcome): count
                for queue, total in totals.items()
                for outcome, count in total.by_outcome.items()
            },
            labels=["queue", "outcome"],
        )
        yield _histogram(
            "django_mqlite_wait_seconds",
            "Time from when a message was due until a worker claimed it.",
            {(queue,): total.wait for queue, total in totals.items()},
            labels=["queue"],
        )
        yield _histogram(
            "django_mqlite_run_seconds",
            "Time from the claim of a message to the end of its delivery.",
            {(queue,): total.run for queue, total in totals.items()},
            labels=["queue"],
        )

    def _tasks(self, stats: list[QueueStats]) -> Iterator[Metric]:
        queues = {"", *(row.queue for row in stats)}
        counted = counted_runs(self._using, lambda task, queue: queue in queues)
        yield _counter(
            "django_mqlite_task_runs",
            "Attempts of a task, by outcome.",
            {
                (*key, outcome): count
                for key, counts in counted.items()
                for outcome, count in counts.by_outcome.items()
            },
            labels=["task", "queue", "outcome"],
        )
        yield _histogram(
            "django_mqlite_task_wait_seconds",
            "Time from when a task was due until a worker claimed it.",
            {key: counts.wait for key, counts in counted.items()},
            labels=["task", "queue"],
        )
        yield _histogram(
            "django_mqlite_task_run_seconds",
            "Time from the claim of a task to the end of its attempt.",
            {key: counts.run for key, counts in counted.items()},
            labels=["task", "queue"],
        )
        yield _gauges(
            "django_mqlite_task_jumped",
            "1 if the run time or the failure rate of the task has jumped.",
            {(task.name,): int(bool(task.jumps)) for task in stats_by_task(counted)},
            labels=["task"],
        )

    def _workers(self, stats: list[QueueStats]) -> Iterator[Metric]:
        workers = live_workers(self._using)
        busy = busy_slots(self._using, [worker.worker for worker in workers])
        yield _gauge("django_mqlite_workers", "Live workers and reapers.", len(workers))
        yield _gauge(
            "django_mqlite_worker_slots",
            "Messages that the live workers can handle at the same time.",
            sum(worker.slots for worker in workers if worker.queues),
        )
        yield _gauge(
            "django_mqlite_worker_slots_busy",
            "Messages that the live workers are handling.",
            sum(min(busy.get(w.worker, 0) + w.receivers, w.slots) for w in workers),
        )
        yield _queue_gauges(
            "django_mqlite_queue_workers",
            "Live workers that serve the queue.",
            {row.queue: sum(row.queue in worker.queues for worker in workers) for row in stats},
        )

    def _schedules(self) -> Iterator[Metric]:
        try:
            statuses = declared_statuses(Schedule.objects.db_manager(self._using).connection)
        except (MqliteError, ImproperlyConfigured) as error:  # the project's code is broken
            logger.warning("the metrics have no schedules: %s", error)
            statuses = []
        yield from _schedule_metrics(statuses)

    def _database(self) -> Iterator[Metric]:
        facts = storage(self._using)
        if isinstance(facts, DatabaseServer):
            return _server_metrics(facts)
        return _file_metrics(facts)


def _file_metrics(file: DatabaseFile) -> Iterator[Metric]:
    yield _gauges(
        "django_mqlite_database_bytes",
        "Size of the database file and of its write-ahead log.",
        {("main",): file.size, **({} if file.address else {("wal",): file.wal_size})},
        labels=["file"],
    )
    yield _gauge(
        "django_mqlite_database_free_bytes",
        "Unused space inside the database file.",
        file.free,
    )


def _server_metrics(server: DatabaseServer) -> Iterator[Metric]:
    facts = server.facts
    yield _gauges(
        "django_mqlite_database_bytes",
        "Size of the database, and of the queue's tables and indexes.",
        {("database",): server.size, ("queue",): facts.queue_size},
        labels=["file"],
    )
    yield _gauges(
        "django_mqlite_message_rows",
        "Rows of the messages' table, as the server's statistics estimate them.",
        {("live",): facts.live_rows, ("dead",): facts.dead_rows},
        labels=["kind"],
    )
    yield _gauge(
        "django_mqlite_oldest_transaction_seconds",
        "Age of the oldest transaction that vacuum waits for; 0 without one.",
        facts.oldest_transaction,
    )


def _depths(stats: list[QueueStats]) -> Iterator[Metric]:
    yield _gauges(
        "mqlite_queue_messages",
        "Messages in a queue by state.",
        {(row.queue, state): count for row in stats for state, count in row.counts.items()},
        labels=["queue", "state"],
    )
    yield _queue_gauges(
        "mqlite_queue_total",
        "Messages in a queue.",
        {row.queue: sum(row.counts.values()) for row in stats},
    )
    yield _queue_gauges(
        "django_mqlite_queue_due_seconds",
        "Time for which the oldest due message of the queue has been due; 0 if none is.",
        {row.queue: _age_ms(row.due_since_ms) / 1000 for row in stats},
    )
    yield _queue_gauges(
        "django_mqlite_queue_blocked",
        "Active messages that wait behind the head of their group.",
        {row.queue: row.blocked for row in stats},
    )
    yield _queue_gauges(
        "django_mqlite_queue_held_by_keys",
        "Active messages that wait for a limit of their key, or whose key or group is paused.",
        {row.queue: row.held_by_keys for row in stats},
    )
    yield _queue_gauges(
        "django_mqlite_queue_retrying",
        "Scheduled messages that have failed before.",
        {row.queue: row.retrying for row in stats},
    )
    yield _queue_gauges(
        "django_mqlite_queue_paused",
        "1 if the whole queue is paused.",
        {row.queue: int(row.limits.is_paused) for row in stats},
    )


def _age_ms(since_ms: int | None) -> int:
    return 0 if since_ms is None else max(0, timing.now_ms() - since_ms)


def _schedule_metrics(rows: list[ScheduleStatus]) -> Iterator[Metric]:
    for name, text, times in (
        ("next", "Time of the next run.", {row.name: row.next_run for row in rows}),
        ("last", "Time of the last run.", {row.name: row.last_run for row in rows}),
    ):
        yield _gauges(
            f"django_mqlite_schedule_{name}_run_timestamp_seconds",
            text,
            {(schedule,): at.timestamp() for schedule, at in times.items() if at is not None},
            labels=["schedule"],
        )
    yield _gauges(
        "django_mqlite_schedule_paused",
        "1 if the schedule is paused.",
        {(row.name,): int(row.paused) for row in rows},
        labels=["schedule"],
    )


def _gauge(name: str, text: str, value: float) -> Metric:
    return GaugeMetricFamily(name, text, value=value)


def _gauges(name: str, text: str, values: Samples, *, labels: list[str]) -> Metric:
    return _filled(GaugeMetricFamily(name, text, labels=labels), values)


def _counter(name: str, text: str, values: Samples, *, labels: list[str]) -> Metric:
    return _filled(CounterMetricFamily(name, text, labels=labels), values)


def _filled(family: GaugeMetricFamily | CounterMetricFamily, values: Samples) -> Metric:
    for key, value in values.items():
        family.add_metric(list(key), value)
    return family


def _queue_gauges(name: str, text: str, values: Mapping[str, float]) -> Metric:
    return _gauges(name, text, {(queue,): n for queue, n in values.items()}, labels=["queue"])


def _histogram(
    name: str, text: str, totals: Mapping[Any, Durations], *, labels: list[str]
) -> Metric:
    family = HistogramMetricFamily(name, text, labels=labels)
    for key, durations in totals.items():
        buckets = [
            (str(2**doublings / 1000), durations.below(doublings)) for doublings in DOUBLINGS
        ]
        family.add_metric(key, [*buckets, ("+Inf", durations.number)], durations.sum_ms / 1000)
    return family


# mqlite's metrics are written in its notation, for clients that compare lines.
WHOLE_VALUE = re.compile(rb"^(mqlite_\S+ \d+)\.0$", re.MULTILINE)
RPC_BUCKET = re.compile(rb'\{le="([^"]+?)(?:\.0)?",(rpc="[^"]+")\}')


def render(using: str) -> bytes:
    """Return the metrics in Prometheus' text format, version 0.0.4."""
    process_counts.completions.write(using)
    registry = CollectorRegistry()
    registry.register(DatabaseCollector(using))
    registry.register(process_counts)
    text = WHOLE_VALUE.sub(rb"\1", generate_latest(registry))
    return RPC_BUCKET.sub(rb'{\2,le="\1"}', text)


@never_cache
@login_not_required
@require_safe
def metrics(request: HttpRequest) -> HttpResponse:
    """Return the metrics of the queues' database, for Prometheus.

    Requires an access key with the right to monitor or manage all queues, as
    `Authorization: Bearer SECRET`, or a user with the permission to view queues.
    """
    if not _may_read(request):
        text = "Send an access key that may monitor all queues, as `Authorization: Bearer SECRET`."
        headers = {"WWW-Authenticate": 'Bearer realm="mqlite"'}
        return HttpResponse(text, status=401, content_type="text/plain", headers=headers)
    return HttpResponse(render(queue_alias()), content_type=CONTENT_TYPE_PLAIN_0_0_4)


def _may_read(request: HttpRequest) -> bool:
    scheme, _, secret = request.headers.get("Authorization", "").partition(" ")
    if scheme.lower() == "bearer":
        key = AccessKey.objects.authenticate(secret.strip())
        return key is not None and (key.allows("monitor") or key.allows("manage"))
    user = getattr(request, "user", None)
    return user is not None and user.has_perm("django_mqlite.view_queue")


def serve(using: str, *, host: str, port: int) -> WSGIServer:
    """Serve the metrics, /healthz and /readyz from a thread of this process; return the server."""
    registry = CollectorRegistry()
    registry.register(DatabaseCollector(using))
    server, _ = start_http_server(port, host, registry)
    server.set_app(partial(_answer, using, make_wsgi_app(registry)))
    return server


def _answer(
    using: str, scrape: WSGIApplication, environ: WSGIEnvironment, start_response: StartResponse
) -> Iterable[bytes]:
    """Answer a request to the port; with 503 if the database fails, so that `up` becomes 0."""
    status, text = "200 OK", b"ok"
    try:
        if environ["PATH_INFO"] != "/healthz":
            with service_connection(using):
                if environ["PATH_INFO"] != "/readyz":
                    return scrape(environ, start_response)
                Queue.objects.using(using).exists()
    except (Error, MqliteError) as error:
        logger.warning("the database could not be read for monitoring: %s", error)
        status, text = "503 Service Unavailable", b"The database failed; the log has the details."
    finally:
        connections.close_all()
    start_response(status, [("Content-Type", "text/plain; charset=utf-8")])
    return [text]
