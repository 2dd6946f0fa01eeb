"""Every link of every page leads to its page, whatever the names and ids contain."""

import re
from copy import deepcopy
from html import unescape
from urllib.parse import parse_qs, urldefrag, urljoin, urlsplit

import pytest
from django.apps import apps
from django.contrib import admin
from django.contrib.admin.models import CHANGE, LogEntry
from django.urls import resolve

from django_mqlite.message import CELERY, TASK
from django_mqlite.models import AccessKey, Message, Queue, Schedule, Subscription, Task
from django_mqlite.queue.workers import register
from tests.support import schedulable, task_runs
from tests.support.operations import claim_one, record

from .pages import listed

QUEUE, TOPIC = "tenant_24:eu_2F.a-b", "topic_3A.x"
NAME = "name_24_5F.a-b"
TEXT = " a_24/../b?c=d&e#f%2F+\"<'>\\ ü: "
"""An id, a key or a subject can be any text."""
PATH = TEXT.strip()

FILTERS = {"group", "worker", "task", "q", "correlation_id", "error_class", "cause"}
"""A link with one of these is made from a message, so its list must not be empty."""


def plant_messages():
    options = {"group_id": TEXT, "correlation_id": TEXT, "subject": PATH}
    for content_type in (TASK, CELERY):
        Message.objects.enqueue(QUEUE, task_runs.json_call(), content_type=content_type, **options)
        claim_one(QUEUE).reject(TEXT, error=type("Error_24", (OSError,), {})(TEXT))
    for _ in range(2):
        Message.objects.enqueue(QUEUE, TEXT, **options)
    Message.objects.enqueue(QUEUE, TEXT, limit_key=TEXT, message_id=TEXT)
    claim_one(QUEUE, worker=TEXT, lock_duration=36_000)
    register("default", record(TEXT, (QUEUE,)))
    task_runs.record_jump(PATH, queue=QUEUE)


def plant_run():
    from django_mqlite.workflows import send  # noqa: PLC0415 - the app is optional
    from tests.workflows import shown  # noqa: PLC0415

    send(result := shown.named.enqueue(NAME), NAME, 1)
    shown.started(result)
    shown.started(shown.fan_out.enqueue(1))


@pytest.fixture
def planted(settings, make_queue, clock, admin_user):
    """Something of each kind, with an entry in the admin log that the index links to."""
    settings.MQLITE = {**schedulable.SETTINGS, "QUEUES": {"default": {}}}
    make_queue("default")
    make_queue("jobs")
    make_queue(QUEUE, max_in_flight_per_key=5)
    subscription = Subscription.objects.subscribe(TOPIC, NAME)
    Message.objects.enqueue(Subscription.objects.subscribe(TOPIC, "other").pk, 1)
    clock.advance(7_200)  # the overview links to a subscription that stays empty
    plant_messages()
    if apps.is_installed("django_mqlite.workflows"):
        plant_run()
    Schedule.objects.create_schedule(NAME, every=60, task=schedulable.REPORT, args=[1])
    Schedule.objects.run_now(NAME)
    rows = [Queue(name=QUEUE), subscription, AccessKey.objects.create_key(NAME, send=["*"]).key]
    rows += [Schedule(key=f"runtime-schedule:{NAME}"), Task(key=f"task:{PATH}")]
    for row in rows:
        LogEntry.objects.log_actions(admin_user.pk, [row], CHANGE)


def links_of(url, html):
    """Yield the links within the admin. Tabs and column heads are followed without combinations."""
    for href in re.findall(r'<a [^>]*?href="([^"]*)"', html):
        target = urldefrag(urljoin(url, unescape(href))).url
        varies_a_list = urlsplit(url).query and urlsplit(target).path == urlsplit(url).path
        if target.startswith("/admin/django_mqlite/") and not varies_a_list:
            yield re.sub(r"\?_changelist_filters=[^&]*$", "", target)


@pytest.fixture
def nonces(settings):
    settings.MIDDLEWARE = [
        *settings.MIDDLEWARE,
        "django.middleware.csp.ContentSecurityPolicyMiddleware",
    ]
    (engine,) = deepcopy(settings.TEMPLATES)
    engine["OPTIONS"]["context_processors"].append("django.template.context_processors.csp")
    settings.TEMPLATES = [engine]


@pytest.mark.usefixtures("planted", "nonces")
def test_every_link_leads_to_its_page_and_every_asset_has_a_nonce(admin_client):
    sources, views, broken = {"/admin/": ""}, set(), []
    for url in (pending := list(sources)):
        response = admin_client.get(url)
        if response.status_code == 302 and response.url.endswith("/history/"):
            response = admin_client.get(response.url)  # a failed task has its call's history
        is_filtered = FILTERS & parse_qs(urlsplit(url).query).keys()
        may_be_empty = re.search(r"/task/|\?task=", sources[url])  # a task need not have failed
        if response.status_code != 200 or (is_filtered and not (may_be_empty or listed(response))):
            broken.append(f"{url} on {sources[url]}: {response.status_code}")
            continue
        assets = re.findall(r'<(?:script|style|link [^>]*rel="stylesheet")[^>]*>', response.text)
        broken += [f"{url}: {tag}" for tag in assets if 'nonce="' not in tag]
        views.add(resolve(urlsplit(url).path).url_name.removeprefix("django_mqlite_"))
        for link in sorted({*links_of(url, response.content.decode())} - sources.keys()):
            sources[link] = url
            pending.append(link)

    assert broken == []
    models = [m._meta for m in admin.site._registry if m._meta.app_label == "django_mqlite"]
    assert views >= {f"{m.model_name}_{view}" for m in models for view in ("changelist", "change")}
    assert views >= {"queue_history", "schedule_delete", "task_run", "message_edit", "message_body"}
    assert ("message_extension" in views) == apps.is_installed("django_mqlite.workflows")
