"""The forms of queues and subscriptions."""

import re
from dataclasses import asdict

import pytest
from django.contrib.admin.models import CHANGE, LogEntry
from django.db import OperationalError
from django.urls import reverse

from django_mqlite.admin.queues.model_admin import QueueAdmin
from django_mqlite.models import Message, Queue, Subscription
from django_mqlite.types import QueueConfig
from tests.integration.admin.conftest import VIEW
from tests.integration.admin.forms import form_with
from tests.integration.admin.pages import locked, read_only, text_of, texts

OPTIONS = {
    "ordering_mode": "standard",
    "max_delivery_count": 5,
    "lock_duration_ms": "1.5",
    "backoff_base_ms": "2",
    "backoff_max_ms": "60",
    "default_ttl_ms": "0",
    "dedup_window_ms": "0",
    "retain_completed_ms": "3600",
    "dlq_max_age_ms": "",
    "dlq_max_count": "-1",
    "dlq_max_bytes": "1000",
    "max_in_flight": "3",
    "rate": "100/min",
    "max_in_flight_per_key": "0",
}
PLACED = "subject == 'placed'"
ADD = reverse("admin:django_mqlite_subscription_add")
JOBS = reverse("admin:django_mqlite_queue_change", args=["jobs"])
STOCK = reverse("admin:django_mqlite_subscription_change", args=["stock"])


@pytest.fixture
def editor(make_staff):
    return make_staff(*VIEW, "change_queue", "add_subscription", "change_subscription")


@pytest.fixture
def subscription(db):
    return Subscription.objects.subscribe("orders", "stock", filter=PLACED)


# Queues


def test_undeclared_queue_can_be_edited(editor, queue):
    response = editor.post(JOBS, OPTIONS)

    assert response.status_code == 302
    queue.refresh_from_db()
    assert (queue.lock_duration_ms, queue.max_delivery_count) == (1_500, 5)
    assert (queue.retain_completed_ms, queue.dead_letter_on_expire) == (3_600_000, False)
    assert (queue.dlq_max_age_ms, queue.dlq_max_count, queue.dlq_max_bytes) == (0, -1, 1_000)
    assert (queue.max_in_flight, str(queue.rate)) == (3, "100/min")
    (entry,) = LogEntry.objects.all()
    assert (entry.object_id, entry.action_flag) == ("jobs", CHANGE)


@pytest.mark.parametrize("column", ["retain_completed_ms", "dlq_max_age_ms"])
@pytest.mark.parametrize(("text", "ms"), [("90 d", 7_776_000_000), ("1 h 59 s 999 ms", 3_659_999)])
def test_duration_is_typed_and_shown_with_units(editor, viewer, queue, column, text, ms):
    for _ in range(2):
        editor.post(JOBS, OPTIONS | {column: text})

    assert getattr(Queue.objects.get(), column) == ms
    assert f'type="text" name="{column}" value="{text}"' in text_of(editor.get(JOBS))
    assert f">{text}<" in text_of(viewer.get(JOBS))
    assert LogEntry.objects.latest("pk").get_change_message() == "No fields changed."


def test_duration_states_its_format_and_a_space_is_empty(editor, make_queue):
    make_queue("jobs", failed_max_age=60)

    editor.post(JOBS, OPTIONS | {"dlq_max_age_ms": " "})

    assert Queue.objects.get().dlq_max_age_ms == 0
    assert text_of(editor.get(JOBS)).count("a number alone means seconds") == 7


def test_duration_field_has_english_units_in_any_language(editor, make_queue, settings):
    make_queue("jobs", failed_max_age="90d")
    settings.LANGUAGE_CODE = "de"

    assert 'value="90 d"' in text_of(editor.get(JOBS))


def test_queue_form_shows_the_stored_options(editor, make_queue):
    make_queue("jobs", lock_duration=90, failed_max_age=None, failed_max_count=7, rate="1/30s")

    page = text_of(editor.get(JOBS))

    assert 'name="lock_duration_ms" value="1 min 30 s"' in page
    assert 'name="dlq_max_age_ms" value="-1"' in page
    assert 'name="dlq_max_count" value="7"' in page
    assert 'name="rate" value="1/30s"' in page
    (max_bytes,) = re.findall(r'<input [^>]*name="dlq_max_bytes"[^>]*>', page)
    assert "value=" not in max_bytes


@pytest.mark.parametrize(
    ("permissions", "declared"),
    [(["view_queue"], False), (["change_queue"], False), (["view_queue", "change_queue"], True)],
    ids=["view only", "change only", "declared"],
)
def test_queue_without_permission_or_declared_is_not_edited(
    make_staff, queue, settings, permissions, declared, caplog
):
    settings.MQLITE = {"QUEUES": {"jobs": {}} if declared else {}}

    response = make_staff(*permissions).post(JOBS, OPTIONS)

    assert response.status_code == 403
    assert Queue.objects.get().max_delivery_count == 10


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("lock_duration_ms", "0"),
        ("lock_duration_ms", "nan"),
        ("lock_duration_ms", "9e99"),
        ("lock_duration_ms", ""),
        ("max_delivery_count", "0"),
        ("max_delivery_count", str(2**63)),
        ("backoff_base_ms", "-1"),
        ("dlq_max_age_ms", "-2"),
        ("dlq_max_age_ms", "nan"),
        ("dlq_max_age_ms", "9e99"),
        ("dlq_max_count", "0"),
        ("dlq_max_count", "1.5"),
        ("dlq_max_count", str(2**63)),
        ("dlq_max_bytes", "inf"),
        ("dlq_max_bytes", "1e3"),
        ("ordering_mode", "chaos"),
        ("max_in_flight", "-1"),
        ("rate", "100"),
    ],
)
def test_invalid_queue_option_is_refused_in_the_form(editor, queue, field, value):
    response = editor.post(JOBS, {**OPTIONS, field: value})

    assert 'class="errorlist"' in text_of(response)
    assert Queue.objects.get().max_delivery_count == 10


@pytest.mark.parametrize(
    ("changes", "opened"), [({"rate": "often"}, "Limits"), ({"dlq_max_count": "0"}, "Retention")]
)
def test_options_are_collapsed_unless_their_group_has_an_error(editor, queue, changes, opened):
    def collapsed(response):
        return set(re.findall(r"<details><summary>\s*<h2 [^>]*>([^<]*)", text_of(response)))

    groups = collapsed(editor.get(JOBS))

    assert groups == {"Processing", "Limits", "Expiry and duplicates", "Retention", "Details"}
    assert collapsed(editor.post(JOBS, OPTIONS | changes)) == groups - {opened}


@pytest.mark.sample
def test_empty_rate_in_the_form_removes_the_limit(editor, make_queue):
    queue = make_queue("jobs", rate="100/min")

    editor.post(JOBS, {**OPTIONS, "rate": ""})

    queue.refresh_from_db()
    assert queue.rate is None


@pytest.mark.parametrize("is_checked", [False, True])
def test_stale_form_keeps_what_others_have_changed(editor, make_queue, is_checked):
    make_queue("jobs", fair=is_checked, rate_per_key="1/s", failed_max_age="1d")
    form = form_with("rate", editor.get(JOBS))
    others = {"rate": "5/s", "fair": not is_checked, "rate_per_key": None, "failed_max_count": 3}
    Queue.objects.configure("jobs", **others, failed_max_age=None, lock_duration=7)
    options = Queue.objects.values(*asdict(QueueConfig()))
    expected = options.get() | {"max_delivery_count": 5}

    refused = editor.post(JOBS, form | {"max_delivery_count": "0"})
    editor.post(JOBS, form_with("rate", refused) | {"max_delivery_count": "5"})

    assert options.get() == expected
    assert LogEntry.objects.get().get_change_message() == "Changed Maximum attempts."


def test_form_saves_a_cleared_field_and_a_toggled_checkbox(editor, make_queue):
    make_queue("jobs", fair=True, fail_on_expire=False, rate="5/s", failed_max_count=3)
    form = form_with("rate", editor.get(JOBS))
    del form["fair"]

    editor.post(JOBS, form | {"rate": "", "dlq_max_count": "", "dead_letter_on_expire": "on"})

    queue = Queue.objects.get()
    assert (queue.fair, queue.dead_letter_on_expire) == (False, True)
    assert (queue.rate, queue.dlq_max_count) == (None, 0)


def test_refused_form_starts_with_its_error(editor, queue):
    page = text_of(editor.post(JOBS, OPTIONS | {"dlq_max_count": "0"}))

    top = texts(page[page.index('<h1 class="mqlite-title"') : page.index("<fieldset")])
    assert top.startswith("jobs Please correct the error below. Failed work: maximum count: Enter")


def test_queue_with_messages_cannot_become_strict_fifo(editor, queue):
    Message.objects.enqueue("jobs", 1)

    page = text_of(editor.post(JOBS, {**OPTIONS, "ordering_mode": "strict_fifo"}))

    queue.refresh_from_db()
    assert (queue.ordering_mode, queue.max_delivery_count) == ("standard", 10)
    assert "when it is empty" in error_of(page, "ordering_mode")
    assert 'name="max_delivery_count" value="5"' in page
    assert not LogEntry.objects.exists()


def error_of(page, field):
    """Return the error above or below a field of the form."""
    found = re.search(rf'<ul class="errorlist" id="id_{field}_error">.*?</ul>', page, re.DOTALL)
    return found[0] if found else ""


def test_limits_on_dead_letters_read_the_default_or_unbounded(viewer, make_queue, settings):
    settings.MQLITE = {"FAILED_MAX_COUNT": 1_000}
    make_queue("jobs", failed_max_bytes=None)

    page = text_of(viewer.get(JOBS))

    assert "the default (unbounded)" in page
    assert "the default (1,000)" in page
    assert ">unbounded<" in page
    assert ">-1<" not in page


def test_database_error_of_a_form_keeps_what_was_typed(editor, queue):
    with read_only():
        page = text_of(editor.post(JOBS, OPTIONS))

    assert "Nothing was changed" in page
    assert 'name="max_delivery_count" value="5"' in page


def test_page_that_cannot_be_read_does_not_redirect_to_itself(editor, queue, monkeypatch):
    def fail(*args, **options):
        raise OperationalError("database is locked")

    monkeypatch.setattr(QueueAdmin, "get_object", fail)

    with pytest.raises(OperationalError):
        editor.get(JOBS)


# Subscriptions


@pytest.mark.sample
def test_subscription_is_added_with_its_queue(editor, db):
    response = editor.post(ADD, {"topic": "orders", "subscription": "stock", "filter": PLACED})

    assert response.status_code == 302
    subscription = Subscription.objects.get()
    assert (subscription.topic, subscription.filter) == ("orders", PLACED)
    assert Queue.objects.get().kind == "subscription"
    assert LogEntry.objects.get().get_change_message() == f"Filter: {PLACED}"


@pytest.mark.sample
def test_subscription_form_changes_only_the_filter(editor, subscription):
    editor.post(STOCK, {"filter": "", "topic": "other"})

    subscription.refresh_from_db()
    assert (subscription.topic, subscription.filter) == ("orders", "")


@pytest.mark.parametrize(
    ("field", "value", "error"),
    [
        ("filter", "subject ==", "is not a valid CEL expression"),
        ("filter", "colour == 'red'", "uses colour"),
        ("topic", "a b", "Invalid queue name"),
        ("subscription", "", "required"),
    ],
)
def test_invalid_subscription_is_refused_in_the_form(editor, db, field, value, error):
    fields = {"topic": "orders", "subscription": "stock", "filter": "", field: value}

    assert error in text_of(editor.post(ADD, fields))
    assert not Subscription.objects.exists()


def test_taken_name_of_a_topic_is_reported_at_its_field(editor, queue):
    page = text_of(editor.post(ADD, {"topic": "jobs", "subscription": "stock", "filter": ""}))

    assert "is taken by" in error_of(page, "topic")


def test_subscription_with_a_taken_name_leaves_nothing_behind(editor, queue):
    page = text_of(editor.post(ADD, {"topic": "orders", "subscription": "jobs", "filter": PLACED}))

    assert "is taken by" in error_of(page, "subscription")
    assert 'name="topic" value="orders"' in page
    assert "subject == &#x27;placed&#x27;" in page
    assert not Subscription.objects.exists()
    assert not LogEntry.objects.exists()


@pytest.mark.parametrize(
    ("filter", "sample", "result"),
    [
        (PLACED, {"sample_subject": "placed"}, "The filter matches"),
        (PLACED, {"sample_subject": "paid"}, "The filter does not match"),
        ("properties.a == 'b'", {"sample_properties": '{"a": "b"}'}, "The filter matches"),
        ("properties.a == 'b'", {}, "The filter fails on this sample"),
        ("body_size > 3", {"sample_body": "long enough"}, "The filter matches"),
        ("subject", {}, "is never true or false"),
        ("body_size > 0 ? true : subject", {}, "The filter fails on this sample"),
        *(
            ("", {"sample_properties": properties}, 'class="errorlist')
            for properties in (
                *('{"a": 1}', "[1]", "{", "NaN", '{"a": "\\ud800"}'),
                *("9" * 5_000, "[" * 100_000, '{"a": ' + "9" * 5_000 + "}"),
            )
        ),
    ],
    ids=lambda value: str(value)[:40],
)
def test_filter_is_tried_on_a_sample_without_saving(editor, subscription, filter, sample, result):
    page = text_of(editor.post(STOCK, {"filter": filter, "_try": "1", **sample}))

    assert result in page
    assert Subscription.objects.get().filter == PLACED


def test_filter_is_tried_while_the_database_is_locked(editor, subscription):
    with locked():
        page = text_of(editor.post(STOCK, {"filter": "", "_try": "1"}))

    assert page.index("The filter matches") < page.index("<fieldset")


def test_stale_subscription_form_keeps_the_newer_filter(editor, subscription):
    form = form_with("filter", editor.get(STOCK))
    Subscription.objects.subscribe("orders", "stock", filter="subject == 'paid'")

    editor.post(STOCK, form)
    assert Subscription.objects.get().filter == "subject == 'paid'"
    assert LogEntry.objects.get().get_change_message() == "No fields changed."
    editor.post(STOCK, form | {"filter": ""})
    assert Subscription.objects.get().filter == ""


def test_subscription_cannot_be_deleted(editor, subscription, caplog):
    url = reverse("admin:django_mqlite_subscription_delete", args=["stock"])

    assert editor.post(url, {"post": "yes"}).status_code == 403
    assert Subscription.objects.exists()


def test_view_permission_does_not_allow_changing_subscriptions(viewer, subscription, caplog):
    assert "subject == &#x27;placed&#x27;" in text_of(viewer.get(STOCK))
    assert viewer.post(STOCK, {"filter": ""}).status_code == 403
    assert viewer.post(ADD, {"topic": "a", "subscription": "b"}).status_code == 403
