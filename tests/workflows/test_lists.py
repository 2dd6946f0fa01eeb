"""Lists and counts show what the runs wait for."""

import html
import json
import re

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from django_mqlite.models import Message, Queue
from django_mqlite.monitoring.health import health
from django_mqlite.monitoring.inspection import find, plain_states
from django_mqlite.monitoring.inspection.plain_states import plain_counts
from django_mqlite.workflows import Call, batch, send, workflow
from tests.integration.admin.conftest import make_staff, viewer  # noqa: F401 - fixtures
from tests.integration.admin.pages import MESSAGES, QUEUES, listed, page_of, text_of
from tests.integration.mqlite_command.calls import mqlite
from tests.support.operations import deferred, enqueue_and_claim

from .shown import child, fan_out, order, started

# ruff: noqa: F811 - the fixtures above


@workflow
def choose(flow):
    flow.receive("answer", "yes", "größer")


@pytest.fixture
def runs(make_queue, settings):
    settings.MQLITE = {"QUEUES": {"default": {}, "elsewhere": {}}}
    make_queue("elsewhere")
    results = {
        "timed": order.enqueue(),
        "endless": order.enqueue(timeout=None),
        "asleep": order.enqueue(),
        "choosing": choose.enqueue(),
        "parent": fan_out.enqueue(1, late=1),
        "batch": batch([Call(child.using(queue_name="elsewhere"), 1)], then=Call(child, 2)),
        "done": fan_out.enqueue(1),
        "discarded": order.enqueue(),
        "task": child.using(run_after=60).enqueue(1),
    }
    send(results["asleep"], "packed")
    send(results["endless"], "pakced")
    messages = {name: started(result) for name, result in results.items()}
    results["discarded"].discard()
    return messages


SELECTED = {
    "runs=all": "timed endless asleep choosing parent batch done discarded",
    "runs=waiting": "timed endless choosing parent batch",
    "runs=event": "timed endless choosing",
    "runs=children": "parent batch",
    "runs=sleep": "asleep",
    "runs=unused_event": "endless",
    "event=packed": "timed endless",
    "event=größer": "choosing",
    "event=YES": "",
    "event=%25": "",
    "runs=event&state=deferred": "endless choosing",
    "runs=event&queue=elsewhere": "",
}


def test_filters_select_runs_by_what_they_wait_for(runs, viewer):
    names = {message.pk: name for name, message in runs.items()}

    pages = {query: listed(viewer.get(f"{MESSAGES}?{query}")) for query in SELECTED}

    assert {q: " ".join(names[id] for id in ids[::-1]) for q, ids in pages.items()} == SELECTED


@pytest.mark.parametrize("option", ["--runs", "--state"])
def test_command_lists_the_waiting_runs(runs, option):
    messages = json.loads(mqlite("list", option, "waiting", "--json"))["messages"]

    assert {m["id"] for m in messages} == {runs[n].pk for n in SELECTED["runs=waiting"].split()}
    assert {m["state"] for m in messages} == {"scheduled", "deferred"}


def test_find_counts_runs_with_a_deadline_as_waiting(runs):
    of_task = Message.objects.find(state="waiting", task=order).ids

    assert len(Message.objects.find(state="waiting").ids) == len(SELECTED["runs=waiting"].split())
    assert set(of_task) == {runs["timed"].pk, runs["endless"].pk}


def test_cancel_of_a_result_keeps_every_run_that_has_started(runs):
    started = [message for name, message in runs.items() if name not in ("task", "batch")]

    results = [order.get_backend().get_result(message.message_id) for message in started]

    assert not any(result.cancel() for result in results)


def test_cancel_of_the_result_of_a_batch_names_the_function_for_that():
    result = batch([Call(child, 1)], then=Call(child, 2))

    with pytest.raises(TypeError, match=r"workflows\.cancel"):
        result.cancel()

    assert Message.objects.count() == 2


def test_run_with_a_deadline_is_waiting_and_not_scheduled(runs, viewer):
    counts = plain_counts("default", Queue.objects.stats())["default"]
    page = text_of(viewer.get(f"{MESSAGES}?q={runs['timed'].pk}&runs=all"))

    assert (counts.waiting, counts.scheduled) == (5, 2)
    assert ">Waiting</span>" in page
    assert "the event “packed”" in page
    assert ">Waiting</span>" in text_of(viewer.get(page_of(runs["timed"])))
    assert "state: waiting" in mqlite("show", str(runs["timed"].pk))


MANY_STEPS = """
    INSERT INTO mqlite_steps (run, name, kind, state, started_at)
    SELECT %s, 'step ' || n, 'step', 'done', 0 FROM generate_series(1, 20000) AS n
"""


@pytest.mark.sample
def test_queries_use_the_index_of_waiting_runs(runs, viewer):
    with CaptureQueriesContext(connection) as queries:
        health("default")
        plain_counts("default", Queue.objects.stats())
    statements = [query["sql"] for query in queries]
    for query in SELECTED:
        with CaptureQueriesContext(connection) as queries:
            viewer.get(f"{MESSAGES}?{query}")
        statements += [query["sql"] for query in queries]

    plans = []
    with connection.cursor() as cursor:
        explain = connection.ops.explain_query_prefix()
        if connection.vendor == "postgresql":
            cursor.execute(MANY_STEPS, [runs["done"].pk])  # any index suits a table of one page
            cursor.execute("ANALYZE mqlite_steps")
            cursor.execute("SET LOCAL enable_seqscan = off")
        for sql in (sql for sql in statements if re.search(r'(FROM|JOIN) "?mqlite_steps', sql)):
            cursor.execute(f"{explain} {sql}")
            plans.append(str(cursor.fetchall()))

    assert len(plans) > len(SELECTED)
    assert [plan for plan in plans if "mqlite_steps_waiting" not in plan] == []
    assert [plan for plan in plans if "SCAN mqlite_" in plan or "Seq Scan" in plan] == []


def test_counts_of_a_queue_link_to_as_many_messages(runs, viewer):
    deferred("default")
    enqueue_and_claim("default").abandon(delay=60)

    pattern = r'href="([^"]*queue=default&amp;state=[^"]*)"[^>]*>(\d+)<'
    links = re.findall(pattern, text_of(viewer.get(f"{QUEUES}default/change/")))

    assert [count for _, count in links] == ["1", "2", "6", "3"]
    assert [len(listed(viewer.get(html.unescape(url)))) for url, _ in links] == [1, 2, 6, 3]


def test_command_pages_through_waiting_runs_behind_many_messages(runs, monkeypatch):
    monkeypatch.setattr(find, "MAX_SEARCHED", 100)
    Message.objects.enqueue_many("default", [1] * 200)
    command = ("list", "default", "--state=waiting", "--limit=3", "--json")

    first = json.loads(mqlite(*command))
    second = json.loads(mqlite(*command, "--after", first["next"]))

    ids = [message["id"] for message in first["messages"] + second["messages"]]
    assert sorted(ids) == [runs[name].pk for name in SELECTED["runs=waiting"].split()]
    assert second["next"] is None


def test_count_of_very_many_waiting_runs_is_a_lower_bound(runs, monkeypatch):
    monkeypatch.setattr(plain_states, "MAX_WAITS", 1)

    assert re.search(r" [45]\+ ", mqlite("stats"))
