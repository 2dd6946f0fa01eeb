"""Every form that the pages offer is submitted to a locked database, and then twice."""

import re
import threading
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest
from django.contrib import admin, messages
from django.contrib.admin.models import LogEntry
from django.db import OperationalError, connections, transaction
from django.test import Client
from django.urls import resolve, reverse
from django.utils.html import conditional_escape

from django_mqlite.admin import submissions
from django_mqlite.admin.schedules import ScheduleAdmin
from django_mqlite.admin.submissions import Submission
from django_mqlite.models import AccessKey, Message, MetaEntry, Queue, Schedule, Subscription
from django_mqlite.workflows.models import Step
from tests.support.operations import dead_letter
from tests.support.schedulable import REPORT, SETTINGS
from tests.workflows.shown import divide, order, started
from tests.workflows.test_admin import in_doubt

from .forms import Page, form_with
from .pages import (
    ACROSS,
    DEAD_LETTERS,
    MAKERS,
    MESSAGES,
    hidden_in,
    locked,
    page_of,
    text_of,
    texts,
    words_of,
)

SCHEDULES = reverse("admin:django_mqlite_schedule_changelist")
ADD_KEY = reverse("admin:django_mqlite_accesskey_add")
ONCE = "This form was already submitted. It took effect once."

TYPED = {
    "name": "new", "send": "*", "topic": "orders", "subscription": "new", "filter": "true",
    "body": "2", "args": "[1]", "cron": "@daily", "argument-customer": "1", "outcome": "done",
    "run_after": "1h", "max_in_flight": "3", "append": "on", "scope": "key",
}  # fmt: skip
"""Values for the fields of all forms. A new form fails the test until it can be submitted."""

WITHOUT_FORM = """
    queue_add queue_delete queue_overview message_add message_body message_change message_delete
    task_change task_changelist subscription_changelist subscription_delete accesskey_change
    accesskey_delete
"""
"""The views to which no form is sent, apart from the histories."""


@pytest.fixture(autouse=True)
def _schedule(settings, clock, queue):
    settings.MQLITE = {**SETTINGS, "QUEUES": {"default": {}}}
    Schedule.objects.create_schedule("s", cron="@hourly", task=REPORT, args=[1])


@pytest.fixture
def pages(make_queue):
    """Store something for each button; return the pages from which links lead to the others."""
    make_queue("default")
    paused = make_queue("paused")
    paused.pause()
    runs = [started(order.enqueue()), started(divide.enqueue()), in_doubt(1)[0]]
    states = sorted(MAKERS, key=lambda state: state == "active")  # the others claim a message
    stored = [MAKERS[state]() for state in states]
    Subscription.objects.subscribe("orders", "stock")
    AccessKey.objects.create_key("shop", send=["*"])
    Schedule.objects.create_schedule("paused", cron="@hourly", task=REPORT, args=[1])
    Schedule.objects.pause("paused")
    lists = [reverse(f"admin:{name}") for name in url_names() if name.endswith("_changelist")]
    return [*map(page_of, stored + runs), f"{MESSAGES}?queue=jobs", page_of(paused), *lists]


def url_names():
    """Return the names of the URLs of the package's apps."""
    resolvers = [url for url in admin.site.get_urls() if "mqlite" in str(url.pattern)]
    return [url.name for r in resolvers for url in getattr(r, "url_patterns", ()) if url.name]


def view_of(url):
    match = resolve(urlsplit(url).path)
    return match.url_name, match.kwargs.get("name")


def clicks_of(client, pages):
    """Follow one link to each view, and yield each kind of button once."""
    urls, visited, clicked = deque(pages), set(map(view_of, pages)), set()
    while urls:
        page = Page(client.get(urls.popleft(), follow=True))
        for link in filter(re.compile("/admin/.*mqlite").match, page.links):
            if view_of(link) not in visited and not link.endswith(("/body/", "/history/")):
                visited.add(view_of(link))
                urls.append(link)
        for url, fields, button in (click for form in page.forms for click in form.clicks()):
            kind = (*view_of(url), *button, button.get("action"), "cause=" in url)
            if kind not in clicked and "_try" not in button:
                clicked.add(kind)
                yield url, fields


def filled(fields):
    return fields | {name: TYPED[name] for name in fields.keys() & TYPED.keys()}


def submit(client, url, fields):
    """Return the answer and its messages. The browser drops them if the user clicks again."""
    response = client.post(url, filled(fields))
    client.cookies.pop("messages", None)
    return response, [
        (note.level, note.message) for note in messages.get_messages(response.wsgi_request)
    ]


def stored():
    models = (Message, Queue, Subscription, AccessKey, MetaEntry, Step, LogEntry)
    return [list(model.objects.order_by("pk").values()) for model in models]


def test_every_form_reports_a_lock_and_takes_effect_once(admin_client, pages):
    views = set()
    for click in clicks_of(admin_client, pages):
        url, fields = click
        with locked():
            response, notes = submit(admin_client, url, fields)
            if b"mqlite-confirm" in response.content:
                ((url, fields, _button),) = Page(response).forms[0].clicks()
                response, notes = submit(admin_client, url, fields)
        assert "database is locked" in f"{notes} {response.text}", (url, fields, notes)

        with transaction.atomic():
            first, notes = submit(admin_client, url, fields)
            after = stored()
            second, repeated = submit(admin_client, url, fields)

            assert LogEntry.objects.exists(), (url, fields, notes)
            assert stored() == after, (url, fields)
            assert second.get("Location") == first.get("Location")
            assert [words(note) for note in repeated] == [*map(words, notes), (messages.INFO, ONCE)]
            transaction.set_rollback(True)
        views.add(view_of(url))

    assert {action for name, action in views if "extension" in name} >= {"cancel", "resume", "send"}
    unsent = {short(name) for name in url_names()} - {short(name) for name, _action in views}
    assert {name for name in unsent if not name.endswith("_history")} == {*WITHOUT_FORM.split()}


def short(name):
    """Return the name of a URL's view, which messages and dead letters share."""
    return name.removeprefix("django_mqlite_").replace("deadletter_", "message_")


def words(note):
    return note[0], texts(str(conditional_escape(note[1])))


@pytest.fixture
def run_now(admin_client):
    return form_with("schedule", admin_client.get(SCHEDULES)) | {"action": "run"}


def test_page_says_once_what_the_first_click_did(admin_client, run_now):
    admin_client.post(SCHEDULES, run_now)  # its cookie arrives, but its page is not loaded

    page = words_of(admin_client.post(SCHEDULES, run_now, follow=True))

    assert page.count(f"#{Message.objects.get().pk} enqueued for schedule s. {ONCE}") == 1
    assert page.count("enqueued for schedule") == 1


def test_same_button_of_a_reloaded_page_works_again(admin_client):
    for _ in range(2):
        form = form_with("schedule", admin_client.get(SCHEDULES))
        admin_client.post(SCHEDULES, form | {"action": "run"})

    assert Message.objects.count() == 2


@pytest.mark.parametrize(
    ("action", "is_visible"),
    [("run", True), ("pause", True), ("run", False)],
    ids=["rolled back", "refused", "forbidden"],
)
def test_overtaken_request_repeats_the_answer(
    admin_client, run_now, monkeypatch, action, is_visible
):
    form, read = run_now | {"action": action}, Submission.read
    _first, ((_level, note),) = submit(admin_client, SCHEDULES, form)
    before = stored()
    monkeypatch.setattr(ScheduleAdmin, "is_visible", lambda *arguments: is_visible)
    # The first request has not committed yet when the second one begins.
    monkeypatch.setattr(Submission, "read", lambda _: monkeypatch.setattr(Submission, "read", read))

    second = admin_client.post(SCHEDULES, form, follow=True)

    assert [shown.message for shown in second.context["messages"]] == [note, ONCE]
    assert stored() == before


def test_form_whose_answer_was_not_recorded_is_not_repeated(admin_client, run_now, monkeypatch):
    def fail(*arguments):
        raise OperationalError("database is locked")

    monkeypatch.setattr(submissions, "_record_answer", fail)
    clock = SimpleNamespace(monotonic=iter(range(100)).__next__, sleep=lambda seconds: None)
    monkeypatch.setattr(submissions, "time", clock)

    (_, notes), (second, repeated) = (submit(admin_client, SCHEDULES, run_now) for _ in range(2))

    assert f"#{Message.objects.get().pk} enqueued" in str(notes)
    assert (second.url, "Check its result" in str(repeated)) == (SCHEDULES, True)


def test_repeated_batch_shows_the_same_progress(admin_client, one_batch_per_request):
    for _ in range(5):
        dead_letter("jobs")
    response = admin_client.post(DEAD_LETTERS, {"action": "purge", **ACROSS})

    for left in (3, 1):
        form = hidden_in(text_of(response))
        admin_client.post(DEAD_LETTERS, form)
        response = admin_client.post(DEAD_LETTERS, form)

        assert Message.objects.count() == left
        assert f"{5 - left} dead letters purged. {left} left. Continue Stop" in words_of(response)


def test_records_are_deleted_after_a_day(admin_client, run_now, clock):
    records = MetaEntry.objects.filter(key__startswith="form:")

    for action, count in (("run", 1), ("pause", 2), ("resume", 2)):
        admin_client.post(SCHEDULES, run_now | {"action": action})
        assert records.count() == count
        clock.advance(50_000)


def submit_together(admin_client, url, form):
    """Return the pages on which three simultaneous requests end."""
    together = threading.Barrier(3)

    def click(_number):
        client = Client()
        client.cookies.update(admin_client.cookies)
        together.wait()
        try:
            return words_of(client.post(url, form, follow=True))
        finally:
            connections.close_all()

    with ThreadPoolExecutor(together.parties) as pool:
        return list(pool.map(click, range(together.parties)))


@pytest.mark.django_db(transaction=True)
def test_simultaneous_bulk_actions_report_the_same_total(admin_client, monkeypatch):
    monkeypatch.setattr("django_mqlite.queue.support.batches.BATCH", 2)
    for _ in range(6):
        dead_letter("jobs")
    form = hidden_in(text_of(admin_client.post(DEAD_LETTERS, {"action": "purge", **ACROSS})))

    pages = submit_together(admin_client, DEAD_LETTERS, form)

    assert ["6 dead letters purged." in page and "skipped" not in page for page in pages] == [
        True
    ] * 3
    assert (Message.objects.count(), LogEntry.objects.count()) == (0, 1)


@pytest.mark.sample
@pytest.mark.django_db(transaction=True)
def test_simultaneous_forms_create_one_key_and_show_its_secret(admin_client):
    form = filled(form_with("send", admin_client.get(ADD_KEY)))

    secrets = re.findall(r"mqk_\w+", " ".join(submit_together(admin_client, ADD_KEY, form)))

    assert [AccessKey.objects.authenticate(s) for s in secrets] == [AccessKey.objects.get()] * 3
