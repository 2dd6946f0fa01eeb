"""Calls that are stuck without an error are named by the overview, health, doctor and why."""

import html
import json
import sys

import pytest
from django.contrib import admin
from django.utils.html import strip_tags

from django_mqlite.models import Message, Queue
from django_mqlite.monitoring.health import health
from django_mqlite.queue.workers import register, registered_workers
from django_mqlite.testing import drain
from django_mqlite.workflows import send, workflow
from tests.integration.admin.conftest import make_staff, viewer  # noqa: F401 - fixtures
from tests.integration.admin.pages import MESSAGES, QUEUES, listed, page_of, text_of
from tests.integration.mqlite_command.calls import mqlite
from tests.integration.tasks import calls
from tests.support import task_runs
from tests.support.operations import claim_as_worker, record, register_counted
from tests.workflows.shown import order, started

# ruff: noqa: F811 - the fixtures above


@workflow
def inbox(flow):
    flow.wait("first")
    flow.receive("next", "paid", "cancelled")


@pytest.fixture(autouse=True)
def _queues(clock, make_queue):
    make_queue("default")
    make_queue("jobs", lock_duration=3_600)


def long_running(clock, seconds=90, runs=3):
    task_runs.record("shop.tasks.resize", [(1, 2_000, False)] * runs)
    task_runs.enqueue_call("shop.tasks.resize", image=7)
    (message,) = Message.objects.claim("jobs", worker="w1")
    clock.advance(seconds)
    return message


def unknown_task(clock):
    message = task_runs.enqueue_call("elsewhere.tasks.gone", queue="default")
    drain("default", retries=False, raise_errors=False)
    register("default", record(queues=("default",), unknown_tasks=(message.subject,)))
    return message


def unused_event(clock):
    message = started(run := order.enqueue())
    send(run, "<pakced>")
    return message


TEXTS = {
    long_running: "has been running for 1 min 30 s, but usually takes ~2 s",
    unknown_task: "was postponed, because worker w1 lacks elsewhere.tasks.gone",
    unused_event: "has received the event “<pakced>”, but waits for “packed”",
}


def shown(client, url=QUEUES):
    return html.unescape(strip_tags(text_of(client.get(url))))


@pytest.mark.parametrize("plant", TEXTS)
def test_problem_is_a_warning_everywhere(clock, viewer, plant):
    message, text = plant(clock), TEXTS[plant]

    assert f"{message.subject.rpartition('.')[2]} {text}" in shown(viewer)
    assert f'href="{page_of(message)}"' in text_of(viewer.get(QUEUES))
    assert f"WARNING: #{message.pk} ({message.subject}) {text}" in mqlite("health")
    assert f"WARNING ({plant.__name__}): #{message.pk}" in mqlite("doctor", "--quick")
    assert text in mqlite("why", str(message.pk))
    document = json.loads(mqlite("health", "--json"))
    assert document["healthy"]
    assert [warning["code"] for warning in document["task_warnings"]] == [plant.__name__]


@pytest.mark.parametrize("plant", TEXTS)
def test_warning_ends_with_its_message(clock, plant):
    Message.objects.discard(plant(clock).pk)

    assert health("default").task_warnings == ()


@pytest.mark.parametrize("plant", TEXTS)
@pytest.mark.parametrize("model", [Message, Queue])
def test_hidden_call_is_not_named(clock, viewer, monkeypatch, plant, model):
    message = plant(clock)
    model_admin = admin.site.get_model_admin(model)
    monkeypatch.setattr(type(model_admin), "get_queryset", lambda *_: model.objects.none())

    assert f"#{message.pk}" not in shown(viewer)


def test_user_without_access_to_messages_sees_a_count(clock, make_staff):
    long_running(clock)

    page = shown(make_staff("view_queue"))

    assert "1 call may be stuck" in page
    assert "resize" not in page


@pytest.mark.parametrize(("seconds", "runs"), [(35, 3), (600, 2)])
def test_call_without_evidence_is_listed_but_no_warning(clock, viewer, seconds, runs):
    message = long_running(clock, seconds, runs)

    assert health("default").task_warnings == ()
    assert listed(viewer.get(MESSAGES, {"state": "locked"})) == [message.pk]


@pytest.mark.parametrize("seconds", [90, 4_000], ids=["valid lease", "expired lease"])
def test_call_of_a_worker_that_is_gone_is_not_reported_as_slow(clock, seconds):
    register("default", record("w1"))
    task_runs.record("shop.tasks.resize", [(1, 2_000, False)] * 3)
    task_runs.enqueue_call("shop.tasks.resize")
    (message,) = claim_as_worker("jobs")

    clock.advance(seconds)

    assert health("default").task_warnings == ()
    assert "usually takes" not in message.explain().text


def test_calls_of_one_task_share_a_warning(clock):
    first, _second = unused_event(clock), unused_event(clock)

    (warning,) = health("default").task_warnings

    assert (warning.id, warning.calls) == (first.pk, 2)


def test_deployment_ends_the_warning_about_an_unknown_task(clock):
    unknown_task(clock)

    register("default", record(queues=("default",)))

    assert health("default").task_warnings == ()


def test_only_unread_events_of_other_names_count():
    send(run := inbox.enqueue(), "first")
    started(run)
    assert health("default").task_warnings == ()

    send(run, "first", append=True)
    started(run)
    assert "waits for “paid” or “cancelled”" in str(*health("default").task_warnings)

    send(run, "paid")
    assert health("default").task_warnings == ()


def test_stack_belongs_to_its_lease_and_needs_view_body(clock, viewer, make_staff):
    message = long_running(clock)
    register_counted("default", record(), stacks={"in <fetch>": [message.lease_fingerprint]})

    assert "in <fetch>" in shown(viewer, page_of(message))
    assert "in <fetch>" in mqlite("why", str(message.pk))
    assert "fetch" not in shown(make_staff("view_message"), page_of(message))

    message.abandon(delay=0)
    Message.objects.claim("jobs", worker="w1")
    assert "fetch" not in mqlite("why", str(message.pk))


@pytest.mark.parametrize(("minutes", "tasks"), [(9, ("shop.gone",)), (11, ())])
def test_worker_forgets_a_task_that_it_no_longer_postpones(clock, minutes, tasks):
    entry = task_runs.new_entry()
    entry.observer.unknown_task_postponed(task_runs.enqueue_call("shop.gone"))

    clock.advance(60 * minutes)
    entry.refresh(in_flight=0)

    assert registered_workers("default")[0].unknown_tasks == tasks


def test_earlier_hang_does_not_hide_the_next(clock):
    task_runs.record("shop.tasks.resize", [(1, 600_000, True)])

    long_running(clock)

    assert [warning.code for warning in health("default").task_warnings] == ["long_running"]


@pytest.mark.parametrize(("module", "count"), [("removed", 1), ("broken", 0)])
def test_waiting_call_of_a_removed_module_is_reported_without_an_import(module, count):
    path = f"{calls.__package__}.{module}"
    task_runs.enqueue_call(f"{path}.remind")
    Message.objects.claim("jobs")[0].defer()

    assert len(health("default").task_warnings) == count
    assert path not in sys.modules
