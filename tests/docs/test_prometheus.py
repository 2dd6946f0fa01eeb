"""The dashboard and the alert rules count everything once, however many workers report it.

The nox session `prometheus` installs the program for the exhaustive test.
"""

import json
import re
import shutil
import subprocess
import time
from contextlib import suppress
from urllib.parse import urlencode
from urllib.request import urlopen

import pytest
import yaml

from django_mqlite.client import Client
from django_mqlite.models import AccessKey
from tests.support.pages import blocks_of
from tests.support.shop import answers, free_port
from tests.support.source import ROOT
from tests.support.waiting import PATIENCE, wait_until
from tests.support.workers import ALIAS

BLOCKS = blocks_of(ROOT / "docs" / "monitoring.md")
SCRAPING, ALERTING = [yaml.safe_load(block.text) for block in BLOCKS if block.language == "yaml"]
RULES = ALERTING["groups"][0]["rules"]
DASHBOARD = json.loads((ROOT / "docs" / "grafana-dashboard.json").read_text(encoding="utf-8"))
PANELS = {panel["title"]: panel["targets"] for panel in DASHBOARD["panels"] if "targets" in panel}

SHARED_METRIC = r"\b(?:django_)?mqlite_(?!rpc_)\w+"
DEDUPLICATED = rf"\b(?:max|min)(?: by \((?:(?!instance)[\w, ])+\) )?\((?:\w+\()?{SHARED_METRIC}"


def test_every_query_deduplicates_instances():
    queries = [query["expr"] for group in (RULES, *PANELS.values()) for query in group]

    assert [q for q in queries if re.search(SHARED_METRIC, re.sub(DEDUPLICATED, "", q))] == []


def test_scrape_example_encrypts_its_key():
    assert [job.get("scheme") for job in SCRAPING["scrape_configs"]] == ["https"]


def test_failed_tasks_are_only_warnings():
    rules = [rule for rule in RULES if "dead_lettered" in rule["expr"]]

    assert {rule["labels"]["severity"] for rule in rules} == {"warning"}


class Prometheus:
    """A server that scrapes four ports, and evaluates the rules without their waiting times."""

    def __init__(self, directory, secret):
        self.port, *self.targets = (free_port() for _ in range(5))
        job = {
            "job_name": "queues",
            "authorization": {"credentials": secret},
            "static_configs": [{"targets": [f"127.0.0.1:{port}" for port in self.targets]}],
        }
        intervals = {"scrape_interval": "2s", "evaluation_interval": "1s"}
        settings = {"global": intervals, "rule_files": ["rules.yml"], "scrape_configs": [job]}
        group = {"name": "queues", "rules": [rule | {"for": "0s"} for rule in RULES]}
        (directory / "prometheus.yml").write_text(yaml.safe_dump(settings))
        (directory / "rules.yml").write_text(yaml.safe_dump({"groups": [group]}))
        command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data"]
        address = f"--web.listen-address=127.0.0.1:{self.port}"
        self.process, self.secret = subprocess.Popen([*command, address], cwd=directory), secret

    def query(self, text):
        text = text.replace("$queue", "jobs|strict").replace("$__rate_interval", "10m")
        url = f"http://127.0.0.1:{self.port}/api/v1/query?{urlencode({'query': text})}"
        with urlopen(url, timeout=PATIENCE) as response:
            rows = json.load(response)["data"]["result"]
        return [(row["metric"], float(row["value"][1])) for row in rows]

    def wait_for(self, text):
        def has_result():
            time.sleep(0.2)  # paces the poll
            with suppress(OSError):  # the server is starting
                return self.query(text)

        wait_until(has_result, text)

    def alerts(self):
        """Wait for a new evaluation in which alerts fire, and return their names."""
        self.wait_for(f"min(timestamp(ALERTS)) > {time.time()}")
        return sorted(labels["alertname"] for labels, _ in self.query("ALERTS"))

    def panel(self, title):
        """Return the value of each line by its legend, which must be unique."""
        lines = [
            (target["legendFormat"].format().format(**labels), value)
            for target in PANELS[title]
            for labels, value in self.query(target["expr"])
        ]
        assert len(dict(lines)) == len(lines), (title, lines)
        return dict(lines)


@pytest.fixture
def prometheus(database, monkeypatch):
    schedules = {"yearly": {"cron": "@yearly", "queue": "noop"}}
    options = {"HEALTH_MAX_AGE": 4, "SCHEDULES": schedules}
    monkeypatch.setenv("MQLITE_TEST_OPTIONS", json.dumps(options))
    _, secret = AccessKey.objects.db_manager(ALIAS).create_key("test", monitor=["*"], send=["*"])
    server = Prometheus(database.beside, secret)
    yield server
    server.process.kill()
    server.process.wait()


def start_worker(database, port):
    return database.start("--queues=jobs", "--threads=3", f"--metrics-port={port}").wait_ready()


def reject(database, count):
    for _ in range(count):
        database.wait_state(database.enqueue("jobs", {"reject": ["Invalid"]}), "dead_lettered")
    database.wait_gone(database.enqueue("jobs"))


def check_dashboard(prometheus, *, workers):
    failed = 'django_mqlite_deliveries_total{queue="jobs",outcome="dead_lettered"}'
    completed = 'mqlite_messages_completed_total{queue="jobs"}'
    for fact in (
        "up == 1",
        f"{failed} == 5",
        f"{completed} == 1",
        f"django_mqlite_workers == {workers}",
    ):
        prometheus.wait_for(f"count({fact}) == {workers}")
    panels = {title: prometheus.panel(title) for title in PANELS if "RPC" not in title}

    assert all(panels.values()), panels
    assert panels["Messages by state"]["dead_lettered"] == panels["Dead letters"]["jobs"] == 5
    assert panels["Waiting messages"] == {"jobs": 0, "strict": 1}
    assert panels["Blocked and retrying"] == {"blocked": 1, "retrying": 1}
    assert panels["Workers"]["jobs"] == workers
    assert panels["Slots"] == {"busy": 0, "slots": 3 * workers}
    # Prometheus extrapolates rates.
    assert 4.9 < panels["Deliveries by outcome"]["dead_lettered"] * 600 < 9.9
    assert 0.9 < panels["Completed"]["jobs"] * 600 < 1.98
    assert 0 < panels["Run, 95th percentile"]["jobs"] < PATIENCE
    assert prometheus.alerts() == ["MoreFailedTasks", "TasksHaveFailed"]


needs_prometheus = pytest.mark.skipif(
    shutil.which("prometheus") is None, reason="NOT TESTED: no Prometheus"
)


@pytest.mark.exhaustive
@needs_prometheus
def test_figures_and_alerts_stay_right_while_workers_come_and_go(database, prometheus):
    queue = database.queue("strict", ordering_mode="strict_fifo")
    database.enqueue_many("strict", 2)
    database.claim("strict")[0].abandon(delay=3_600)
    queue.pause()
    first, second = (start_worker(database, port) for port in prometheus.targets[:2])
    prometheus.wait_for("count(count_over_time(django_mqlite_workers[1m]) > 3) == 2")
    prometheus.wait_for("absent(ALERTS)")

    reject(database, 5)
    check_dashboard(prometheus, workers=2)
    second.kill()
    check_dashboard(prometheus, workers=1)
    second = start_worker(database, prometheus.targets[1])
    check_dashboard(prometheus, workers=2)
    first.stop()
    first = start_worker(database, prometheus.targets[2])
    prometheus.wait_for(f'up{{instance="127.0.0.1:{prometheus.targets[2]}"}} == 1')
    check_dashboard(prometheus, workers=2)

    database.enqueue("noop")
    prometheus.wait_for("count(django_mqlite_problem) == 2")
    assert prometheus.alerts().count("WorkHasStopped") == 1
    first.stop()
    second.stop()
    prometheus.wait_for("sum(up) == 0")
    assert prometheus.alerts().count("NoQueueMetrics") == 1


@pytest.mark.exhaustive
@needs_prometheus
def test_new_brokers_report_earlier_failures_and_missing_workers_once(database, prometheus):
    worker = start_worker(database, prometheus.targets[0])
    prometheus.wait_for("up == 1")
    worker.stop()
    worker = start_worker(database, free_port())
    reject(database, 1)
    worker.stop()

    for port in prometheus.targets[2:]:
        database.run("runbroker", f"--port={port}")
        wait_until(lambda port=port: answers(port), "the broker")
        with Client(f"http://127.0.0.1:{port}", key=prometheus.secret) as client:
            for count in (1, 2):
                client.send("jobs", {}, delay=3_600)
                calls = f'mqlite_rpc_duration_seconds_count{{instance="127.0.0.1:{port}"}}'
                prometheus.wait_for(f"{calls} == {count}")

    assert prometheus.alerts() == ["MoreFailedTasks", "NoWorkers", "TasksHaveFailed"]
    assert sum(prometheus.panel("RPCs of the broker").values()) * 600 >= 2
    assert sum(prometheus.panel("RPC duration, 95th percentile").values()) > 0
