"""Rates, costs, pauses and the own limits of keys in the admin."""

import re
from html import unescape

import pytest
from django.contrib.admin.models import LogEntry
from django.urls import reverse

from django_mqlite import Retry, enqueue, enqueue_many
from django_mqlite.admin import QueueAdmin
from django_mqlite.handlers.retries import outcome_of
from django_mqlite.models import Queue
from django_mqlite.queue.delivery.settle import settle_message
from tests.integration.admin.conftest import VIEW
from tests.integration.admin.forms import Page, form_with
from tests.integration.admin.pages import QUEUES, page_of, text_of, texts, words_of
from tests.support.operations import claim_ids, claim_one

from .test_forms import JOBS, OPTIONS

pytestmark = pytest.mark.usefixtures("queue", "clock")

PAUSE, RESUME, LIMITS = (
    reverse(f"admin:django_mqlite_queue_{name}", args=["jobs"])
    for name in ("pause", "resume", "key_limits")
)
KEY = "<i>ann"


@pytest.fixture
def manager(make_staff, settings):
    settings.TIME_ZONE = "UTC"
    return make_staff(*VIEW, "pause_queue", "change_queue")


def rows(response, title):
    """Return the words of each row of the table with this caption."""
    table = re.search(rf">{title}</caption>.*?<tbody>(.*?)</tbody>", text_of(response), re.DOTALL)
    return list(map(texts, re.findall("<tr>.*?</tr>", table[1]))) if table else []


def resume_clicks(response):
    forms = (form for form in Page(response).forms if form.url == RESUME)
    return [(url, fields) for form in forms for url, fields, _button in form.clicks()]


def link(response, text):
    return unescape(re.search(rf'<a href="([^"#]*)[^"]*">{text}', text_of(response))[1])


def logged():
    return list(LogEntry.objects.order_by("pk").values_list("change_message", flat=True))


@pytest.mark.rule("17.11")
def test_form_edits_several_rates_and_the_page_shows_their_use(manager, viewer, queue):
    rates = {
        "rate": "50/s, 3000/min", "cost_rate": "5000000/min",
        "rate_per_key": "2/s, 9/min", "cost_rate_per_key": "800/s",
    }  # fmt: skip

    manager.post(JOBS, OPTIONS | rates)
    enqueue("jobs", None, cost=700)
    claim_one("jobs")

    fields, page = form_with("rate", manager.get(JOBS)), words_of(viewer.get(JOBS))
    assert {name: fields[name][0] for name in rates} == rates
    assert "rate 50/s: 49 left rate 3000/min: " in page
    assert re.search(r"cost rate 5000000/min: 4,?999,?300 left", page)
    assert "Cost rate per key: 800/s" in page
    assert not re.search(r"further rates|recent starts|backfill|\d+ms", page, re.IGNORECASE)

    manager.post(JOBS, fields | {"rate": "7/s", "cost_rate": ""})
    queue.refresh_from_db()
    assert [str(getattr(queue, name)) for name in rates] == ["7/s", "None", "2/s, 9/min", "800/s"]


@pytest.mark.rule("17.13")
@pytest.mark.parametrize(
    ("scope", "name", "shown", "entry", "free"),
    [
        ("queue", "", "the whole queue", "", []),
        ("key", KEY, f"key {KEY}", " a limit key", [2]),
        ("group", KEY, f"group {KEY}", " a group", [1]),
    ],
)
def test_form_pauses_and_the_button_resumes(manager, scope, name, shown, entry, free):
    enqueue("jobs", None, limit_key=KEY)
    enqueue("jobs", None, group_id=KEY)
    fields = {"scope": scope, "name": name, "until": "10m", "reason": "<u>unpaid"}

    page = manager.post(PAUSE, fields, follow=True)

    assert rows(page, "Pauses") == [
        f"{shown} until 00:10:00 (in 10 min) · <u>unpaid Resume {shown}"
    ]
    assert not re.search("<[iu]>", text_of(page))
    assert claim_ids("jobs") == free
    (click,) = resume_clicks(page)
    assert f"Resumed: {shown}." in words_of(manager.post(*click, follow=True))
    assert sorted(claim_ids("jobs") + free) == [1, 2]
    assert logged() == [
        f"Paused{entry} until 2026-01-01T00:10:00+00:00.{'' if name else ' Reason: <u>unpaid'}",
        f"Resumed{entry}.",
    ]


@pytest.mark.parametrize(
    ("url", "fields", "error"),
    [
        (PAUSE, {"scope": "key"}, "Key or group: This field is required."),
        (PAUSE, {"scope": "queue", "name": "a"}, "Choose a key or a group"),
        (PAUSE, {"scope": "queue", "until": "soon"}, "Until: A duration such as"),
        (PAUSE, {"scope": "queue", "until": "2020-01-01 09:00"}, "This time is in the past."),
        (PAUSE, {"scope": "queue", "until": "0"}, "Nothing was changed: until"),
        (PAUSE, {"scope": "queue", "reason": "x" * 201}, "at most 200 characters"),
        (PAUSE, {"scope": "key", "name": "x" * 5_000}, "Nothing was changed: key"),
        (LIMITS, {"rate": "1/s"}, "Limit key: This field is required."),
        (LIMITS, {"name": "a"}, "Change at least one limit."),
        (LIMITS, {"name": "a", "rate": "often"}, "Rate: rate must be"),
        (LIMITS, {"name": "a", "max_in_flight": "0"}, "greater than or equal to 1"),
        (LIMITS, {"name": "a", "rate": "1/s", "restore": "on"}, "Either enter limits or restore"),
    ],
)
def test_invalid_form_changes_nothing(manager, url, fields, error):
    before = list(Queue.objects.values())

    assert error in words_of(manager.post(url, fields))
    assert (list(Queue.objects.values()), logged()) == (before, [])


def test_resume_reports_an_ended_pause_and_a_paused_queue(manager, queue):
    queue.pause()
    queue.pause(key="a")
    stale = manager.get(JOBS)

    first = manager.post(*resume_clicks(manager.get(JOBS))[1], follow=True)
    second = manager.post(*resume_clicks(stale)[1], follow=True)

    assert "Resumed: key a. The whole queue is still paused." in words_of(first)
    assert "This pause has already ended." in words_of(second)
    assert ([pause.scope for pause in queue.pauses()], len(logged())) == ([""], 1)


def test_overview_shows_the_end_and_the_cause_of_a_pause(manager, queue, clock):
    message = enqueue("jobs", None)
    settle_message("default", claim_one("jobs"), outcome_of(Retry(delay=60, pause="queue")))
    queue.pause(until=600, reason="<u>outage")

    page = manager.get(QUEUES)

    terms = "until 00:10:00 (in 10 min) · <u>outage · until 00:01:00 (in 1 min) · requested by #1"
    assert f"Paused · {terms}" in words_of(page)
    assert link(page, "requested by") == page_of(message)
    clock.advance(600)
    assert "outage" not in text_of(manager.get(QUEUES))


def test_overview_does_not_report_held_work_as_a_lack_of_workers(viewer):
    Queue.objects.configure("jobs", rate_per_key="1/h")
    enqueue_many("jobs", range(3), limit_key="a")
    claim_one("jobs").complete()

    assert "jobs Held back" in words_of(viewer.get(QUEUES))


@pytest.mark.rule("27.13")
def test_key_of_a_declared_queue_gets_and_loses_its_own_limits(manager, queue, settings):
    settings.MQLITE = {"QUEUES": {"jobs": {"max_in_flight_per_key": 1}}}
    Queue.objects.configure("jobs", max_in_flight_per_key=1)
    enqueue_many("jobs", range(5), limit_key=KEY)

    manager.post(LIMITS, {"name": KEY, "max_in_flight": "3", "rate": "9/min, 20/h"})

    assert claim_ids("jobs") == [1, 2, 3]
    queue.pause(key=KEY)
    page, own = manager.get(JOBS), "up to 3 in flight · rate 9/min, 20/h"
    assert rows(page, "Busiest keys") == [
        f"{KEY} Paused · own limits: {own} 2 3 of 3 Limits… Pause…"
    ]
    (row,) = rows(page, "Keys with their own limits")
    assert row.startswith(f"{KEY} {own} rate 9/min: 6 left · rate 20/h: 17 left · Paused")
    url = link(page, "Change<span")
    restored = manager.post(
        url, form_with("rate", manager.get(url)) | {"restore": "on"}, follow=True
    )
    assert f"Key {KEY} has the default limits." in words_of(restored)
    assert Queue.objects.configured_keys("jobs") == []
    assert logged()[0] == "Changed the limits of a key (max_in_flight: 3; rate: 9/min, 20/h)."


def test_stale_form_of_a_key_keeps_the_changes_of_others(manager):
    Queue.objects.configure_key("jobs", " a ", max_in_flight=2, rate="1/s")
    url = f"{LIMITS}?key=+a+"
    fields = form_with("rate", manager.get(url))
    Queue.objects.configure_key("jobs", " a ", max_in_flight=5)

    manager.post(url, fields | {"rate": "", "cost_rate": "9/s"})

    (state,) = Queue.objects.configured_keys("jobs")
    assert (state.own.max_in_flight, state.own.rates, str(state.own.cost_rates)) == (5, (), "9/s")


def test_page_bounds_the_keys_and_the_pauses(manager, queue):
    for number in range(21):
        Queue.objects.configure_key("jobs", f"k{number:02}", max_in_flight=2)
        queue.pause(key=f"k{number:02}")

    page = manager.get(JOBS)

    for title, more in (("Pauses", "Show more"), ("Keys with their own limits", "Next page")):
        assert rows(page, title)[20:] == [more]
        assert "k20" in " ".join(rows(manager.get(JOBS + link(page, more)), title))
    assert manager.get(f"{JOBS}?after=%00").status_code == 400


@pytest.mark.parametrize(("permission", "masked"), [("view_message", []), ("view_body", ["token"])])
def test_hidden_key_can_be_resumed_but_never_appears(
    make_staff, queue, settings, permission, masked
):
    settings.MQLITE = {"ADMIN_MASKED_KEYS": masked}
    client = make_staff("view_queue", "view_message", permission, "pause_queue", "change_queue")
    enqueue("jobs", None, limit_key="secret-0")
    queue.pause(key="secret-0", reason="a secret")
    for number in range(21):
        Queue.objects.configure_key("jobs", f"secret-{number}", max_in_flight=2)

    page = client.get(JOBS)
    guess = client.get(f"{JOBS}?after=t")
    resumed = client.post(*resume_clicks(page)[0], follow=True)

    title = "Keys with their own limits"
    assert rows(guess, title) == rows(page, title) != []
    assert "Resumed: key hidden." in words_of(resumed)
    assert queue.pauses() == []
    assert "secret" not in text_of(page) + text_of(resumed) + str(logged())


@pytest.mark.parametrize(
    ("permission", "allowed"),
    [("view_queue", []), ("pause_queue", [PAUSE, RESUME]), ("change_queue", [LIMITS])],
)
def test_each_change_needs_its_permission(make_staff, queue, permission, allowed):
    queue.pause(key="a")
    client, urls = make_staff(*VIEW, permission), (PAUSE, RESUME, LIMITS)

    page = text_of(client.get(JOBS))

    assert [url for url in urls if url in page] == allowed
    assert [url for url in urls if client.post(url, {"scope": ""}).status_code != 403] == allowed


@pytest.mark.parametrize(
    ("method", "result", "statuses"),
    [
        ("get_queryset", Queue.objects.none(), [404, 404, 404]),
        ("has_pause_permission", False, [403, 403, 200]),
        ("has_change_permission", False, [200, 302, 403]),
        ("has_key_limits_permission", False, [200, 302, 403]),
    ],
    ids=["hidden", "pause", "change", "key limits"],
)
def test_project_restricts_the_forms(manager, monkeypatch, method, result, statuses):
    monkeypatch.setattr(QueueAdmin, method, lambda *_: result)

    assert [manager.get(url).status_code for url in (PAUSE, RESUME, LIMITS)] == statuses


@pytest.mark.rule("17.12")
@pytest.mark.parametrize(("cost", "shown"), [(0, ["0"]), (1, []), (700, ["700"])])
def test_message_page_shows_the_cost_unless_it_is_one(viewer, cost, shown):
    page = words_of(viewer.get(page_of(enqueue("jobs", None, cost=cost))))

    assert re.findall(r"Cost (\d+)", page) == shown
