"""The admin, schedules, HTTP, commands and query sets, also before the task's queue exists."""

import json

import httpx
import pytest
from django.contrib.admin.utils import quote
from django.urls import reverse
from django.views.decorators.debug import sensitive_variables

from django_mqlite import bulk_task, periodic
from django_mqlite.admin.queues.model_admin import QueueAdmin
from django_mqlite.http.rpcs.services import OWN_SERVICE
from django_mqlite.models import Message, Queue, Schedule
from django_mqlite.schedules.dispatcher import Dispatcher
from django_mqlite.testing import drain
from tests.http.in_process import serve_in_process
from tests.http.serving import TOKEN
from tests.integration.admin.pages import MESSAGES, action_of, page_of, text_of

from . import project
from .support import enqueue

PATH = "tests.lists.project.index"
RUN = reverse("admin:django_mqlite_task_run", args=[quote(PATH)])


@pytest.fixture(autouse=True)
def _default_queues(settings):
    """As in most projects, the backend's QUEUES do not have the task's queue."""
    settings.TASKS = {"default": {"BACKEND": "django_mqlite.task_backend.MqliteBackend"}}


@pytest.mark.parametrize(
    "options", [{}, {"cost": 2}, {"unique": True}, {"unique": True, "debounce": 1}]
)
def test_first_call_creates_the_queue_outside_a_transaction(transactional_db, define, options):
    define(**options).enqueue(7)

    assert Message.objects.get().queue == PATH


def test_admin_runs_one_item_of_the_lists_type(define, lists, admin_client):
    define(wait=60)
    assert RUN in text_of(admin_client.get(reverse("admin:django_mqlite_task_changelist")))

    refusal = text_of(admin_client.post(RUN, {"argument-item": "seven"}))
    page = text_of(admin_client.post(RUN, {"argument-item": "7"}, follow=True))
    drain(PATH)

    assert "whole number" in refusal
    assert "its list to fill (1 of 100)" in page
    assert lists == [[7]]


def test_admin_that_hides_queues_does_not_run_the_task(define, admin_client, monkeypatch):
    define()
    monkeypatch.setattr(QueueAdmin, "get_queryset", lambda *_: Queue.objects.exclude(name=PATH))

    assert admin_client.post(RUN, {"argument-item": "7"}).status_code == 404


def test_edited_item_runs_in_a_list(define, lists, admin_client):
    index = define(unique=True)
    index.enqueue(1)
    index.calls.discard()
    url = action_of(Message.objects.get(), "edit")
    index.enqueue(2)

    refusal = admin_client.post(url, {"body": json.dumps({"args": [[3]], "kwargs": {}})})
    admin_client.post(url, {"body": json.dumps({"args": [3], "kwargs": {}})})
    drain(PATH)

    assert "item must be of the type int" in text_of(refusal)
    assert lists == [[2, 3]]


@pytest.mark.parametrize("names", [(), ("codes",)])
def test_sensitive_list_masks_the_item(define, admin_client, monkeypatch, names):
    def verify(codes: list[str]): ...

    verify.__module__, verify.__qualname__ = project.__name__, "verify"
    task = bulk_task()(sensitive_variables(*names)(verify))
    monkeypatch.setattr(project, "verify", task, raising=False)
    task.enqueue("hunter2")
    task.enqueue(item="hunter2")

    pages = [text_of(admin_client.get(url)) for url in (MESSAGES, *map(page_of, task.calls))]

    assert [page for page in pages if "hunter2" in page or "****" not in page] == []


def test_query_set_finds_and_changes_calls(define, lists):
    index = define()
    enqueue(index, range(4))

    index.calls.with_arguments(item=0).discard()
    index.calls.with_arguments(item=1).postpone("1h")
    index.calls.with_arguments(item=3).reschedule(priority=5)
    drain(PATH)
    index.calls.with_arguments(item=0).retry(discarded=True)
    index.calls.with_arguments(item=1).reschedule(run_after=0)
    drain(PATH)

    assert lists == [[3, 2], [0, 1]]


@pytest.mark.usefixtures("transactional_db")
@pytest.mark.parametrize("place", ["decorator", "settings", "admin"])
def test_schedule_creates_the_queue(
    define, lists, place, admin_client, settings, clock, monkeypatch
):
    monkeypatch.setattr("django_mqlite.handlers.periodic._declared", {})
    index = define(schedulable=True)
    if place == "decorator":
        periodic(name="s", every=60, args=[7])(index)
    elif place == "settings":
        schedule = {"task": PATH, "every": 60, "args": [7]}
        settings.MQLITE = {**settings.MQLITE, "SCHEDULES": {"s": schedule}}
    else:
        form = {"name": "s", "task": PATH, "args": "[7]", "every": "1m"}
        form |= {"catch_up": "latest", "overlap": "allow"}
        admin_client.post(reverse("admin:django_mqlite_schedule_add"), form)
    Dispatcher.of_project("default").poll()

    clock.advance(60)
    Dispatcher.of_project("default").dispatch_all()
    Schedule.objects.run_now("s")
    drain(PATH)

    assert lists == [[7, 7]]


@pytest.mark.parametrize("key", ["", "first"])
def test_http_call_creates_the_queue(transactional_db, define, lists, key):
    define()

    with serve_in_process("default") as broker:
        response = httpx.Client(transport=broker).post(
            f"{broker.url}{OWN_SERVICE}CallTask",
            json={"task": PATH, "kwargs": {"item": 7}, "idempotency_key": key},
            headers={"Authorization": f"Bearer {TOKEN}"},
        )

    assert response.status_code == 200, response.text
    drain(PATH)
    assert lists == [[7]]
