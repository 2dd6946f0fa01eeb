"""The timeline and the buttons on the admin page of a run."""

import re

import pytest
from django.contrib.admin import AdminSite
from django.contrib.admin.models import LogEntry
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import path, reverse
from django.utils.html import strip_tags

from django_mqlite import admin
from django_mqlite.admin.messages.model_admin import MessageAdmin
from django_mqlite.models import DeadLetter, Message
from django_mqlite.testing import drain
from django_mqlite.worker.inline.worker import deliver
from django_mqlite.workflows import Call, batch, cancel, send
from django_mqlite.workflows.display import admin_page
from django_mqlite.workflows.models import Step
from tests.integration.admin.conftest import VIEW, make_staff, viewer  # noqa: F401 - fixtures
from tests.integration.admin.pages import (
    action_of,
    confirm,
    notices,
    page_of,
    text_after,
    text_of,
    without_csrf_token,
)
from tests.support.engines import execute

from .shown import broken, child, delegate, fan_out, message_of, named, order, saga, started

# ruff: noqa: F811 - the fixtures above

SEND = ("change_message", "enqueue_message")

office = AdminSite(name="office")
admin.register(office)
urlpatterns = [path("office/", office.urls)]


@pytest.fixture(autouse=True)
def _queues(default_queue, make_queue, settings):
    settings.MQLITE = {"QUEUES": {"default": {}, "elsewhere": {}}}
    make_queue("elsewhere")
    broken.clear()
    yield
    broken.clear()


@pytest.fixture
def boss(make_staff):
    return make_staff(*VIEW, *SEND, "discard_message", "redrive_message", "redrive_edited_message")


def url_of(run, name):
    return reverse("admin:django_mqlite_message_extension", args=[run.pk, "mqlite_workflows", name])


def html_of(client, run, **query):
    page = text_of(client.get(page_of(run), query))
    return re.search(r'<section class="mqlite-steps.*?</section>', page, re.DOTALL)[0]


def timeline(client, run, **query):
    return " ".join(strip_tags(html_of(client, run, **query)).replace("&quot;", '"').split())


def buttons(client, run):
    return re.findall(r'class="mqlite-button[^>]*>([^<]*)', text_of(client.get(page_of(run))))


def test_timeline_has_the_steps_in_order_with_times_and_values(viewer, clock):
    result = order.enqueue()
    run = started(result)
    clock.advance(90)
    send(result, "packed", "parcel-7")
    drain()
    send(result, "unread", 1)

    assert re.fullmatch(
        r'Steps [\d:]+ charge Done 0 ms "paid" [\d:]+ packed event Done 1 min 30 s "parcel-7" '
        r"\S+ pause sleep Waiting until .* \(in 7 d\) .* unread event Received, not read yet.* 1",
        timeline(viewer, run),
    )


def test_children_have_counts_a_bar_and_links_in_both_directions(viewer):
    broken.add("item-6")
    run = started(fan_out.enqueue(7, late=2))
    letter = DeadLetter.objects.get()

    html = html_of(viewer, run)

    assert "6 of 9 succeeded, 1 failed, 2 pending" in html
    assert re.search(r'viewBox="0 0 9 1".*"is-fine" width="6".*"is-alarm" x="6" width="1"', html)
    assert re.findall(r"</svg>(\w+)", html.lower()) == [
        "waiting",
        "error",
        "pending",
        "pending",
        "done",
        "done",
    ]
    assert "Broken: cannot handle item-6" in html
    assert f'href="{page_of(Message(pk=letter.pk))}"' in html
    assert f'<a href="{page_of(run)}">#{run.pk}</a>: load' in text_of(viewer.get(page_of(letter)))


def test_outcome_of_a_deleted_child_is_shown_without_a_link(viewer):
    run = started(fan_out.enqueue(1, late=1))
    Message.objects.filter(state="completed").delete()

    assert 'deleted Done 0 ms "item-0"' in timeline(viewer, run)


def test_pages_reach_every_step_and_every_child(viewer, monkeypatch):
    monkeypatch.setattr(admin_page, "PAGE", 3)
    steps, children = started(named.enqueue(*"abcd")), started(fan_out.enqueue(7))

    def shown(run, pattern, **query):
        return "".join(re.findall(pattern, timeline(viewer, run, **query)))

    assert shown(steps, r"value of (\w)") == "d"
    assert shown(steps, r"value of (\w)", page=1) == "abc"
    assert shown(steps, r"value of (\w)", page="x", step="\0") == "abc"
    assert 'href="?step=load"' in html_of(viewer, children)
    assert [shown(children, r"item-(\d)", step="load", page=n) for n in (1, 3)] == ["012", "6"]


def test_number_of_queries_does_not_depend_on_steps_or_children(viewer, settings):
    settings.MQLITE = {**settings.MQLITE, "ADMIN_MASKED_KEYS": ["password"]}

    def queries(result):
        run = started(result)
        with CaptureQueriesContext(connection) as captured:
            text_of(viewer.get(page_of(run)))
        return len(captured)

    queries(named.enqueue())  # fills caches
    assert queries(named.enqueue("a")) == queries(named.enqueue(*"abcdef"))
    assert queries(fan_out.enqueue(0, late=1)) == queries(fan_out.enqueue(4, late=4))


def test_long_value_is_only_on_the_page_of_its_step(viewer):
    run = started(order.enqueue("x" * 17_000))

    assert "xxx" not in timeline(viewer, run)
    assert "x" * 17_000 in timeline(viewer, run, step="charge")


def test_names_values_and_errors_stay_text(boss):
    broken.add("<i>")
    runs = [started(named.enqueue("<i>")), started(order.enqueue("<i>"))]

    for page in (text_of(boss.get(page_of(run))) for run in runs):
        assert "<i>" not in page
        assert "&lt;i&gt;" in page


def test_values_and_texts_of_errors_need_view_body(make_staff, viewer):
    broken.update({"item-1", "secret"})
    runs = [
        started(call) for call in (order.enqueue(), order.enqueue("secret"), fan_out.enqueue(2))
    ]
    clerk = make_staff("view_message")

    def found(client):
        pages = "".join(text_of(client.get(page_of(run))) for run in runs)
        return set(re.findall(r"paid|secret|item-\d", pages))

    assert found(viewer) == {"paid", "secret", "item-0", "item-1"}
    assert found(clerk) == set()


def test_keys_mask_values_by_key_by_step_name_and_by_the_body_of_a_child(viewer, settings):
    settings.MQLITE = {**settings.MQLITE, "ADMIN_MASKED_KEYS": ["password"]}
    by_name, by_key, parent = (
        named.enqueue("password", "plain"),
        order.enqueue(),
        delegate.enqueue(),
    )
    send(by_key, "packed", {"password": "hunter22", "size": 3})
    drain("default", "elsewhere")

    assert re.findall(r'"value of \w+"', timeline(viewer, message_of(by_name))) == [
        '"value of plain"'
    ]
    assert '{ "password": "********", "size": 3 }' in timeline(viewer, message_of(by_key))
    assert '"logged in with ********"' in timeline(viewer, message_of(parent))
    execute(connection, "DELETE FROM mqlite_messages WHERE queue = 'elsewhere'")  # as the reaper
    assert "Value: hidden" in timeline(viewer, message_of(parent))


def only_the_part(text, message, part):
    return f"[{part}]"


def test_admin_body_formats_values_and_errors(viewer, settings):
    settings.MQLITE = {**settings.MQLITE, "ADMIN_BODY": f"{__name__}.only_the_part"}
    broken.add("item-1")

    text = timeline(viewer, started(fan_out.enqueue(2)))

    assert re.findall(r"\[\w+\]|item", text) == ["[error]", "[result]"]


@pytest.mark.parametrize("shown", ["default", "elsewhere"])
def test_hidden_child_or_parent_is_left_out(viewer, monkeypatch, shown):
    result = delegate.enqueue()
    drain("default", "elsewhere")
    run, member = message_of(result), Message.objects.get(queue="elsewhere")
    monkeypatch.setattr(
        MessageAdmin, "get_queryset", lambda *_: Message.objects.filter(queue=shown)
    )
    own, other = (run, member) if shown == "default" else (member, run)

    page = text_of(viewer.get(page_of(own)))

    assert f"#{other.pk}<" not in page
    assert ("hunter22" in page) is (own is member)


@pytest.mark.sample
def test_cancel_button_asks_then_cancels_once_and_logs(boss):
    run = started(order.enqueue())
    assert buttons(boss, run) == [
        "Send an event",
        "Cancel run…",
        "Reschedule…",
        "Discard…",
    ]

    assert "Cancel 1 run?" in text_of(boss.post(url_of(run, "cancel")))
    assert run.explain().code == "waiting_for_event"
    for _ in range(2):
        boss.post(url_of(run, "cancel"), {"confirmed": "yes"})

    assert "was already asked to cancel" in text_after(boss)
    assert "Cancellation Requested" in timeline(boss, run)
    drain(raise_errors=False)
    assert DeadLetter.objects.get().dead_letter_reason == "Cancelled"
    entry = LogEntry.objects.get()
    assert (entry.object_id, entry.change_message) == (str(run.pk), "Asked the run to cancel.")


@pytest.mark.parametrize(
    ("typed", "value"), [("", None), ("[]", []), ('{"$mqlite.types": 1}', {"$mqlite.types": 1})]
)
def test_form_sends_the_first_event_and_logs_only_its_name(boss, clock, typed, value):
    result = order.enqueue()
    run = started(result)
    assert f'href="{url_of(run, "send")}?name=packed"' in text_of(boss.get(page_of(run)))

    for text in (typed, '"second"'):
        boss.post(url_of(run, "send"), {"name": "packed", "value": text})

    assert "was not sent" in text_after(boss)
    assert LogEntry.objects.get().change_message == "Sent the event 'packed'."
    drain()
    clock.advance(7 * 86_400)
    drain()
    result.refresh()
    assert result.return_value == value


def test_invalid_event_is_an_error_of_the_form(boss):
    run = started(order.enqueue())
    names = [(name, "1") for name in ("", ":cancel", "charge", "x" * 201, "\0")]
    values = [("packed", value) for value in ("{", "NaN", '"\\ud800"', "[" * 5_000)]

    for name, value in names + values:
        response = boss.post(url_of(run, "send"), {"name": name, "value": value})
        assert b"errorlist" in response.content, (name, value)

    assert (Step.objects.exclude(kind="state").count(), LogEntry.objects.count()) == (2, 0)


@pytest.mark.parametrize(
    ("name", "missing"), [("cancel", "discard_message"), *(("send", name) for name in SEND)]
)
def test_button_needs_its_permission_a_post_and_a_token(make_staff, boss, name, missing):
    run = started(order.enqueue())
    clerk = make_staff(*VIEW, *({*SEND, "discard_message"} - {missing}))
    url, fields = url_of(run, name), {"name": "packed", "confirmed": "yes"}

    assert url not in text_of(clerk.get(page_of(run)))
    assert clerk.post(url, fields).status_code == 403
    assert without_csrf_token(boss).post(url, fields).status_code == 403
    boss.get(url, fields)
    assert run.explain().code == "waiting_for_event"


def test_buttons_of_runs_do_not_exist_for_other_messages(boss):
    task, members = message_of(child.enqueue(1)), message_of(batch([Call(child, 1)]))

    assert buttons(boss, task) == ["Reschedule…", "Discard…"]
    assert buttons(boss, members) == ["Cancel run…", "Reschedule…", "Discard…"]
    for message, name in ((task, "cancel"), (Message(pk=999), "send"), (members, "other")):
        assert boss.post(url_of(message, name), {"confirmed": "yes"}).status_code == 404


def test_timeline_escapes_bidirectional_controls(boss):
    run = started(named.enqueue("a\u202eb"))

    page = text_of(boss.get(page_of(run)))

    assert "<strong>a\\u202eb</strong>" in page
    assert "\u202e" not in page


def in_doubt(count=2):
    """Return a run whose children were all discarded while they ran, and their form values."""
    run = fan_out.enqueue(count)
    deliver(Message.objects.claim("default")[0], {}, "default")
    ids = [message.pk for message in Message.objects.claim("default", limit=count)]
    Message.objects.filter(pk__in=ids).discard()
    return started(run), [f'["load", {id}]' for id in ids]


def test_form_resumes_the_chosen_work_in_doubt(boss):
    run, (first, second) = in_doubt()
    assert buttons(boss, run) == ["Resume…", "Send an event"]
    assert "Step “load” is in doubt" in text_of(boss.get(page_of(run)))
    assert timeline(boss, run).count("In doubt") == 2

    boss.post(url_of(run, "resume"), {"doubts": first, "outcome": "done", "value": '"found"'})
    stale = boss.post(url_of(run, "resume"), {"doubts": [first, second], "outcome": "failed"})
    boss.post(url_of(run, "resume"), {"doubts": second, "outcome": "retry"})
    drain()

    assert b"errorlist" in stale.content
    assert Message.objects.get(pk=run.pk).result == ["found", "item-1"]
    assert [entry.change_message for entry in LogEntry.objects.order_by("pk")] == [
        f"Resumed step 'load' (#{run.pk + 1}): done.",
        f"Resumed step 'load' (#{run.pk + 2}): retry.",
    ]
    boss.get(url_of(run, "resume"))
    assert "no step of the run is in doubt" in text_after(boss)


def test_resume_form_needs_its_permissions_and_valid_input(make_staff, boss):
    run, doubts = in_doubt(1)
    url, fields = url_of(run, "resume"), {"doubts": doubts, "outcome": "done", "value": "7"}
    clerk = make_staff(*VIEW, *SEND)

    assert url not in text_of(clerk.get(page_of(run)))
    assert clerk.post(url, fields).status_code == 403
    assert without_csrf_token(boss).post(url, fields).status_code == 403
    for wrong in ({"outcome": ""}, {"outcome": "failed"}, {"value": "{"}, {"doubts": []}):
        assert b"errorlist" in boss.post(url, fields | wrong).content
    assert run.explain().code == "in_doubt"

    make_staff(*VIEW, "change_message", "redrive_message").post(url, fields)
    drain()
    assert Message.objects.get(pk=run.pk).result == [None]


def timed_out():
    return order.enqueue(timeout=0)


def cancelled():
    cancel(result := order.enqueue())
    return result


def discarded():
    started(result := order.enqueue("fine"))
    result.discard()
    return result


@pytest.mark.parametrize(
    ("start", "fails", "helps"),
    [
        (order.enqueue, "paid", True),
        (lambda: fan_out.enqueue(2), "item-1", True),
        (discarded, "", True),
        (saga.enqueue, "paid", False),
        (timed_out, "", False),
        (cancelled, "", False),
    ],
)
def test_resume_is_offered_only_if_it_helps(boss, start, fails, helps):
    broken.add(fails)
    run = started(start())

    assert buttons(boss, run) == (["Resume", "Cancel run…", "Send an event"] if helps else [])
    assert ("cannot be resumed" in text_of(boss.get(page_of(run)))) is not helps
    broken.clear()
    boss.post(action_of(run, "redrive"))
    drain(raise_errors=False)
    assert (run.explain().code != "dead_lettered") is helps


def test_overview_has_no_alarm_for_a_message_behind_a_waiting_run(viewer, clock):
    grouped = order.using(group_id="customer")
    started(grouped.enqueue(timeout=None))
    grouped.enqueue()
    clock.advance(3_600)

    assert notices(text_after(viewer)) == ["quiet No worker is running"]


def test_refused_redrive_is_a_message(boss):
    run = started(timed_out())

    moved = confirm(boss, "redrive", run, into="elsewhere")
    edited = boss.post(action_of(run, "edit"), {"body": '{"args": [], "kwargs": {}}'})

    assert "Queue elsewhere cannot run" in text_of(moved)
    assert re.search(r'errorlist nonfield"><li>#\d+ is a workflow run', text_of(edited))


def test_links_stay_on_a_custom_site(boss, settings):
    run = started(fan_out.enqueue(1, late=1))
    settings.ROOT_URLCONF = __name__

    page = text_of(boss.get(f"/office/django_mqlite/message/{run.pk}/change/"))

    assert f'"/office/django_mqlite/message/{run.pk}/apps/mqlite_workflows/cancel/"' in page
    assert f'"/office/django_mqlite/message/{run.pk + 1}/change/"' in page


@pytest.mark.parametrize(("language", "text"), [("de", "Lauf abbrechen"), ("es", "Pasos")])
def test_page_is_translated_and_its_bar_is_not_localized(boss, settings, language, text):
    settings.LANGUAGE_CODE, settings.USE_THOUSAND_SEPARATOR = language, True
    settings.NUMBER_GROUPING = 1
    run = started(fan_out.enqueue(0, late=1))
    rows = [
        Step(
            run=run.pk,
            name="load",
            position=n,
            kind="child",
            state="done",
            child=-n,
            started_at=run.enqueued_at,
        )
        for n in range(2, 1_001)
    ]
    Step.objects.bulk_create(rows)

    page = text_of(boss.get(page_of(run)))

    assert text in page
    assert 'viewBox="0 0 1000 1"' in page


def test_bulk_redrive_skips_a_child_that_its_own_page_redrives(boss):
    cancel(batch([Call(child, 1)]))
    drain()
    member = DeadLetter.objects.get(dead_letter_reason="Discarded")

    confirm(boss, "redrive", member)
    page = text_of(boss.get(page_of(member)))

    assert f"Kept 1 whose workflow or batch has moved on: #{member.pk}" in page
    assert "Its batch has ended. A retry from this page runs the call again" in page
    assert drain() == []
    boss.post(action_of(member, "redrive"))
    assert len(drain()) == 1


def test_failed_run_takes_events_and_a_cancellation(boss):
    broken.add("paid")
    run = started(order.enqueue())

    for value in ("1", "2"):
        boss.post(url_of(run, "send"), {"name": "scan", "value": value, "append": "on"})
    boss.post(url_of(run, "cancel"), {"confirmed": "yes"})

    assert timeline(boss, run).count("scan event Received, not read yet") == 2
    assert "Cancellation Requested" in timeline(boss, run)


def test_page_of_a_run_in_doubt_names_the_option_that_avoids_doubt(boss):
    run, _doubts = in_doubt(1)

    page = text_of(boss.get(page_of(run)))

    assert "resume the run. If the workflow has nothing to undo, give it <code>compensates=" in page
