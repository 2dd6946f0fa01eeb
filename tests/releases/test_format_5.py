"""A cancellation lease, run in doubt, alert, task counts and partly sent mail of 0.4.0 are kept."""

import io
import json
import re
from email import message_from_bytes
from email.policy import default

import pytest
from django.core.management import call_command
from prometheus_client.parser import text_string_to_metric_families

from django_mqlite.http.metrics import render
from django_mqlite.models import DeadLetter, Message
from django_mqlite.workflows import resume
from tests.releases.project.parcels import deliver, print_label
from tests.releases.record_interface import dotted_keys
from tests.releases.releases import environment_for, releases_since
from tests.support.backlogs import mqlite_output
from tests.support.waiting import wait_until
from tests.support.workers import ALIAS

pytestmark = [pytest.mark.rule("11.4"), pytest.mark.parametrize("release", releases_since(5))]

PERIOD = "since runs failed failure_rate run.median_ms run.p95_ms wait.median_ms wait.p95_ms"
ATTEMPT = "ended_at id outcome waited_ms ran_ms"
JSON_KEYS = {
    "tasks": {
        "tasks.": f"task queues jumps running queued may_have_more {PERIOD}",
        "tasks.last_failure.": f"error {ATTEMPT}",
        "tasks.last_runs.": ATTEMPT,
        "tasks.trend.": PERIOD,
    },
    "workers": {
        "workers.": "worker live host pid queues slots queue_slots prefetch in_flight memory reaps "
        "started_at seen_at",
        "deaths.": "worker child_pid seen_at memory exit_code signal",
        "deaths.running.": "queue id task",
    },
}
"""The keys of 0.4.0 that interface.txt lacks, because the recorder runs no worker."""


def counted_attempts():
    """Return the number of attempts by task and outcome, for the queues of this format."""
    return {
        (sample.labels["task"].rpartition(".")[2], sample.labels["outcome"]): sample.value
        for family in text_string_to_metric_families(render(ALIAS).decode())
        for sample in family.samples
        if sample.name == "django_mqlite_task_runs_total"
        and sample.labels["queue"] in ("parcels", "mqlite-mail-news")
        and sample.value
    }


def problems(code):
    """Return the message of each problem with this code that `mqlite health` reports."""
    stdout = io.StringIO()
    with pytest.raises(SystemExit):
        call_command("mqlite", "health", "--json", stdout=stdout)
    details = json.loads(stdout.getvalue())["details"]
    return [problem["message"] for problem in details if problem["code"] == code]


def test_workers_finish_only_the_remaining_work_and_add_to_the_counts(finish):
    (message_id,) = {
        mail.correlation_id for mail in Message.objects.filter(queue="mqlite-mail-news")
    }
    assert resume("in doubt", "done", "parcel-7")

    output = finish("parcels", "mqlite-mail-news")

    assert re.findall(r"^step .*", output, re.MULTILINE) == ["step label follower"]
    assert deliver.get_result("in doubt").return_value == ["pack", "parcel-7"]
    assert print_label.get_result("follower").return_value == "follower"
    assert print_label.get_result("discarded").status == "FAILED"
    ((to, mime),) = map(json.loads, re.findall(r"^mail (.*)", output, re.MULTILINE))
    mail = message_from_bytes(mime.encode(), policy=default)
    assert to == ["zoe@example.com"]
    assert (mail["To"], mail["Message-ID"]) == (
        "ann@example.com, zoe@example.com",
        f"<{message_id}>",
    )
    assert mail.get_content().strip() == "Plain ✓"
    assert counted_attempts() == {
        ("deliver", "dead_lettered"): 1,
        ("deliver", "completed"): 1,
        ("print_label", "completed"): 1,
        ("mail", "retried"): 1,
        ("mail", "completed"): 2,
    }


def test_announced_problem_ends_without_beginning_again(stored, codes):
    workers = [
        stored.run(
            *("runworker", "--queues=parcels"),
            cwd=code,
            **environment_for(code),
            MQLITE_TEST_HEALTH_MAX_AGE="1",
        )
        for code in codes
    ]

    def output():
        return "".join(worker.output for worker in workers)

    wait_until(lambda: "problem unserved has begun" in output(), "the first check")
    assert DeadLetter.objects.get(message_id="in doubt").explain().code == "in_doubt"
    assert "problem in_doubt" not in output()

    assert resume("in doubt", "done")
    wait_until(lambda: "problem in_doubt has ended" in output(), "the end of the problem")
    for worker in workers:
        worker.wait_ready().stop()

    assert re.findall(r"problem in_doubt has (\w+)", output()) == ["ended"]


def test_cancellation_lease_keeps_the_next_call_of_its_group_waiting(upgraded):
    follower = Message.objects.get(message_id="follower")
    print_label.using(group_id="other").enqueue("other")

    assert Message.objects.run_now(follower.pk)

    assert [call.group_id for call in Message.objects.claim("parcels", limit=9)] == ["other"]


def test_health_still_names_the_run_in_doubt(upgraded):
    run = Message.objects.get(message_id="in doubt")

    assert problems("in_doubt") == [run.pk]


@pytest.mark.parametrize("command", JSON_KEYS)
def test_reports_of_tasks_and_workers_keep_their_json_keys(upgraded, command):
    released = {prefix + key for prefix, keys in JSON_KEYS[command].items() for key in keys.split()}

    report = json.loads(mqlite_output(command, "--json"))

    assert released.difference(dotted_keys(report)) == set()


def test_search_finds_the_sent_and_the_waiting_mail(upgraded):
    def states(address):
        page = Message.objects.find(queue="mqlite-mail-news", text=address, match_recipients=True)
        return [Message.objects.get(pk=id).state for id in page.ids]

    assert (states("ann@example.com"), states("zoe@example.com")) == (["completed"], ["scheduled"])


@pytest.mark.parametrize(("key", "is_copy"), [("not a secret", False), ("another key", True)])
def test_recorded_key_distinguishes_a_moved_database_from_a_copy(upgraded, settings, key, is_copy):
    settings.SECRET_KEY = key

    assert bool(problems("copied_database")) == is_copy
