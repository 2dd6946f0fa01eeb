"""The statistics of tasks in `mqlite tasks`, `mqlite health` and the metrics."""

import json

import pytest
from django.core.management import CommandError
from prometheus_client.parser import text_string_to_metric_families

from django_mqlite.http.metrics import render
from django_mqlite.task_backend import catalog
from tests.integration.tasks import calls
from tests.support.task_runs import PLANTED, deliver, enqueue_call, new_entry, record, record_jump

from .calls import answer, failed, mqlite

pytestmark = pytest.mark.usefixtures("queue", "healthy_machine")

SLOWER = "median run time rose from ~20 ms to ~800 ms"


@pytest.fixture
def failure(clock):
    """The failed message of a task that has jumped, beside a busier one that has not."""
    record_jump()
    record("shop.tasks.mail", [(ago, 2, False) for ago in range(299, -1, -1)])
    entry = new_entry()
    enqueue_call(PLANTED)
    message = deliver(entry, clock, ms=800, error=TimeoutError("no\nanswer"))
    entry.remove()
    return message


def test_table_has_the_task_with_a_jump_first(failure):
    headings, first, second = (" ".join(line.split()) for line in mqlite("tasks").splitlines())

    assert headings == (
        "task runs failed attempts run run p95 wait wait p95 last run queued jump last error"
    )
    assert first == (
        f"{PLANTED} 247 6 % ~20 ms ~800 ms ~5 ms ~5 ms 0 s ago 1 {SLOWER}; "
        "failure rate rose from 0 % to 31 % TimeoutError: no answer"
    )
    assert second == "shop.tasks.mail 300 0 % ~2 ms ~2 ms ~5 ms ~5 ms 0 s ago - - -"


def test_json_has_figures_trend_and_runs(failure):
    (task,) = answer("tasks", "RESIZE")["tasks"]
    (hour,) = answer("tasks", "resize", "--last", "hour")["tasks"]

    assert (task["task"], task["queues"], task["runs"], task["failed"]) == (
        PLANTED,
        ["jobs"],
        247,
        16,
    )
    assert task["run"] == {"median_ms": 21, "p95_ms": 790}
    assert [(jump["kind"], jump["before"]) for jump in task["jumps"]] == [
        ("run_time", 21),
        ("failure_rate", 0),
    ]
    assert task["last_failure"] == {**task["last_runs"][0], "error": "TimeoutError: no\nanswer"}
    assert task["last_failure"]["id"] == failure.pk
    assert sum(period["runs"] for period in hour["trend"]) == hour["runs"] < 120


def test_defined_task_is_listed_without_runs(monkeypatch):
    assert mqlite("tasks") == "There are no tasks.\n"
    monkeypatch.setattr(catalog, "task_modules", lambda: [calls])

    (task,) = answer("tasks", "meaning_of_life")["tasks"]

    assert (task["runs"], task["failure_rate"], task["run"], task["trend"]) == (0, None, None, [])
    assert mqlite("tasks", "typo") == "No task's path contains 'typo'.\n"


def test_unknown_period_is_refused():
    with pytest.raises(CommandError, match=r"--last: invalid choice.*hour.*day"):
        mqlite("tasks", "--last", "week")


def test_health_names_a_jump_and_fails_only_on_request(failure):
    document = answer("health")
    strict = json.loads(failed("health", "--fail-on-jumps", "--json"))

    assert mqlite("health").startswith(f"healthy\nWARNING: Task {PLANTED}: {SLOWER}.\n")
    assert (document["healthy"], document["problems"]) == (True, [])
    assert [jump["task"] for jump in document["task_jumps"]] == [PLANTED, PLANTED]
    assert (strict["healthy"], strict["problems"][0]) == (False, f"Task {PLANTED}: {SLOWER}.")


def samples():
    """Return the samples of the planted task, by their name and their outcome or bucket."""
    return {
        (
            sample.name.removeprefix("django_mqlite_task_"),
            sample.labels.get("outcome") or sample.labels.get("le"),
        ): sample.value
        for family in text_string_to_metric_families(render("default").decode())
        for sample in family.samples
        if sample.labels.get("task") == PLANTED
    }


def test_metrics_count_by_task_and_never_decrease(failure, clock):
    before = samples()
    clock.advance(40 * 86_400)
    record("shop.tasks.new", [(0, 2, False)])

    assert (before["runs_total", "completed"], before["runs_total", "retried"]) == (231, 16)
    assert before["run_seconds_bucket", "0.064"] == 196
    assert before["run_seconds_sum", None] == pytest.approx(196 * 0.02 + 51 * 0.8)
    assert (before["wait_seconds_count", None], before["jumped", None]) == (247, 1)
    assert samples() == before | {("jumped", None): 0}
