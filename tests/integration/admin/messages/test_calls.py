"""Lists show the call of a task, the Tasks page counts calls, and the log names them."""

import json
import re

import pytest
from django.urls import reverse

from django_mqlite import task
from django_mqlite.models import Message
from django_mqlite.monitoring.statistics import task_stats
from django_mqlite.queue.upkeep.sweeps import release_expired_leases
from django_mqlite.testing import drain
from tests.integration.admin.pages import DEAD_LETTERS, MESSAGES, calls_in, text_of
from tests.integration.mqlite_command.calls import mqlite
from tests.support.task_runs import enqueue_call, record

TASKS = reverse("admin:django_mqlite_task_changelist")


@task(max_attempts=2, former_names=["accept"])
def approve(expense_id, token="", *notes):
    raise ValueError("no budget")


@pytest.fixture(autouse=True)
def _default_queue(clock, make_queue):
    make_queue("default")


def calls(client, url=MESSAGES):
    return calls_in(client.get(url))


@pytest.mark.parametrize(
    ("args", "call"),
    [
        ([7], "approve(expense_id=7)"),
        (["<b>\0"], r"approve(expense_id='<b>\x00')"),
        ([7, None, "a", "b"], "approve(7, None, 'a', 'b')"),
        (["x" * 5_000], "approve(…)"),
    ],
    ids=["named", "escaped", "variadic", "large"],
)
def test_lists_show_the_call(viewer, args, call):
    approve.enqueue(*args).discard()

    assert calls(viewer) == calls(viewer, DEAD_LETTERS) == [call]
    assert call in mqlite("list")


def test_arguments_need_view_body(make_staff):
    approve.enqueue(7)

    assert calls(make_staff("view_message")) == ["approve(…)"]


@pytest.mark.parametrize("name", ["approve", "accept"])
def test_arguments_are_masked(viewer, settings, name):
    settings.MQLITE = {"ADMIN_MASKED_KEYS": ["token"]}
    enqueue_call(f"{__name__}.{name}", 7, "hunter22", queue="default")

    assert calls(viewer) == [f"{name}(expense_id=7, token='********')"]
    assert "hunter22" not in mqlite("list")


@pytest.mark.parametrize("hook", [None, lambda text, message, part: message.properties and text])
def test_list_of_calls_needs_no_query_per_row(
    viewer, settings, hook, django_assert_max_num_queries
):
    settings.MQLITE = {"ADMIN_BODY": hook} if hook else {}
    for number in range(20):
        approve.using(run_after=60).enqueue(number)

    with django_assert_max_num_queries(13):  # three are for the tabs
        assert len(calls(viewer)) == 20


def test_log_names_the_task_and_its_result(caplog, django_capture_on_commit_callbacks):
    result = approve.enqueue(7, "hunter22")

    with django_capture_on_commit_callbacks(execute=True):
        drain("default", raise_errors=False)

    for outcome in ("will be retried after attempt 1", "has failed:"):
        assert f"of default ({approve.module_path}, id={result.id}) {outcome}" in caplog.text
    assert "hunter22" not in caplog.text


def test_task_that_loses_its_worker_is_described_by_its_attempt(
    viewer, clock, caplog, django_capture_on_commit_callbacks
):
    approve.enqueue(7, "hunter22")
    (message,) = Message.objects.claim("default", worker="w1", lock_duration=30)
    texts = [Message.objects.explain(message.pk).text]
    page = text_of(viewer.get(f"{MESSAGES}{message.pk}/change/"))
    clock.advance(31)
    texts.append(Message.objects.explain(message.pk).text)
    with django_capture_on_commit_callbacks(execute=True):
        Message.objects.release(message.pk, seen=message.lease_fingerprint, reason="it hangs")

    assert texts[0].startswith("is running on w1, attempt 1 of ")
    assert "held for" not in page
    assert texts[1].startswith("its worker w1 missed a heartbeat at ")
    assert texts[1].endswith("end attempt 1; start `manage.py runworker`")
    assert caplog.messages[-1].startswith(f"task #{message.pk} of default (")
    assert "will be retried after attempt 1: " in caplog.messages[-1]
    assert "delivery" not in caplog.messages[-1]


def test_log_of_a_lost_attempt_names_the_worker_as_its_cause(
    clock, caplog, django_capture_on_commit_callbacks
):
    approve.enqueue(7, "hunter22")
    Message.objects.claim("default", worker="w1", lock_duration=30)
    clock.advance(31)

    with django_capture_on_commit_callbacks(execute=True):
        release_expired_leases("default", limit=1)

    assert caplog.messages[-1].endswith("attempt 1: its worker has died or stopped responding")


def test_due_task_waits_for_a_worker(clock):
    approve.using(run_after=60).enqueue(7)
    clock.advance(61)

    why = Message.objects.explain(Message.objects.get().pk)

    assert why.code == "due"
    assert "and waits for a worker; start `manage.py runworker`" in why.text


def row_of(client, name):
    (row,) = client.get(f"{TASKS}?q={name}").context["rows"]
    return row | client.get(row["url"]).context["task"]


def test_tasks_page_counts_running_and_queued_calls(make_staff):
    reader = make_staff("view_task")
    for delay in (None, None, 60):
        approve.using(run_after=delay).enqueue(7)
    Message.objects.claim("default")
    Message.objects.enqueue("default", 1, subject=approve.module_path)

    row = row_of(reader, approve.module_path)

    assert (row["running"], row["queued"]) == ("1", "2")
    for url in (f"{TASKS}?q={approve.module_path}", row["url"]):
        assert "not run yet" not in text_of(reader.get(url))
    (document,) = json.loads(mqlite("tasks", approve.module_path, "--json"))["tasks"]
    assert (document["running"], document["queued"]) == (1, 2)


def test_count_of_a_long_backlog_is_a_lower_bound(make_staff, monkeypatch):
    monkeypatch.setattr(task_stats, "MAX_COUNTED", 2)
    for number in range(5):
        approve.enqueue(number)

    assert row_of(make_staff("view_task"), approve.module_path)["queued"] == "3+"


@pytest.mark.parametrize(("failed", "level"), [(0, []), (1, ["warn"]), (10, ["alarm"])])
def test_failure_rate_has_a_color_without_a_jump(make_staff, failed, level):
    record("shop.tasks.bill", [(1, 20, n < failed) for n in range(10)], queue="default")

    rate = row_of(make_staff("view_task"), "tasks.bill")["failure_rate"]
    assert re.findall(r"is-(\w+)", rate) == level
