"""The form that runs a task: its fields, the call that it makes, and who may use it."""

import threading
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID

import pytest
from django.contrib.admin.models import LogEntry
from django.contrib.admin.utils import quote
from django.contrib.auth.models import Group
from django.db import connections
from django.test import Client
from django.urls import reverse

from django_mqlite.admin.messages.model_admin import MessageAdmin
from django_mqlite.admin.queues.model_admin import QueueAdmin
from django_mqlite.models import Message, Queue
from django_mqlite.testing import drain
from tests.integration.admin import aliased, runnable
from tests.integration.admin.conftest import VIEW
from tests.integration.admin.pages import hidden_in, page_of, text_of, without_csrf_token

MODULE = runnable.__name__
RUN = ("view_task", "run_task")


@pytest.fixture(autouse=True)
def _tasks(settings, make_queue):
    settings.MQLITE = {"TASK_MODULES": [MODULE]}
    make_queue("default")
    runnable.seen.clear()


@pytest.fixture
def runner(make_staff):
    return make_staff(*VIEW, *RUN)


@pytest.fixture
def _typed_arguments(settings):
    backend = {**settings.TASKS["default"], "OPTIONS": {"TYPED_ARGUMENTS": True}}
    settings.TASKS = {"default": backend}


def url_of(name, view="run"):
    return reverse(f"admin:django_mqlite_task_{view}", args=[quote(f"{MODULE}.{name}")])


def fields(**values):
    return {f"argument-{name}": value for name, value in values.items()}


def call_of(client, name, **values):
    """Submit the form and run the task; return what the function received."""
    response = client.post(url_of(name), fields(**values))
    assert response.status_code == 302, response.context["form"].errors
    drain("default")
    return runnable.seen.pop()


def errors_of(client, name, **values):
    response = client.post(url_of(name), fields(**values))
    assert not Message.objects.exists()
    assert "errorlist" in text_of(response)
    return {field: " ".join(texts) for field, texts in response.context["form"].errors.items()}


@pytest.mark.sample
def test_type_hints_convert_the_values(runner):
    assert call_of(runner, "plain", order="7") == (7, None, 0.5, True, None, (1,), "kept")
    assert call_of(
        runner, "plain", order="0", note=" <a> ", ratio="0", urgent="False", size="'1'", items="[]",
        csrfmiddlewaretoken="null",
    ) == (0, " <a> ", 0.0, False, "1", [], None)  # fmt: skip
    assert call_of(runner, "plain", order="7", size="1", items=" ")[4:6] == (1, (1,))


def test_each_kind_of_parameter_is_filled(runner):
    cases = [
        ({}, (1, 2, 3, (), 4, {})),
        ({"second": "9"}, (1, 9, 3, (), 4, {})),
        ({"third": "9", "last": "8"}, (1, 2, 9, (), 8, {})),
        ({"first": "0", "rest": "[5, null]"}, (0, 2, 3, (5, None), 4, {})),
        ({"more": '{"rest": 6}'}, (1, 2, 3, (), 4, {"rest": 6})),
        ({"first": "7", "more": '{"first": 5}'}, (7, 2, 3, (), 4, {"first": 5})),
    ]

    for values, expected in cases:
        assert call_of(runner, "variadic", **values) == expected


TYPED = {
    "day": "2026-02-03",
    "at": "2026-02-03T04:05",
    "hour": "06:07",
    "span": "1 00:00:30",
    "price": "1.10",
    "key": str(UUID(int=5)),
    "color": "GREEN",
}


@pytest.mark.usefixtures("_typed_arguments")
def test_typed_arguments_have_fields_of_their_types(runner, settings):
    settings.TIME_ZONE = "Europe/Berlin"
    group = Group.objects.create(name="buyers")
    assert "buyers" not in text_of(runner.get(url_of("typed")))
    for key in (str(group.pk + 1), "x", "9" * 30):
        errors = errors_of(runner, "typed", **TYPED, group=key)
        assert errors == {"group": "auth.Group has no row with this key."}

    assert call_of(runner, "typed", **TYPED, group=group.pk) == (
        date(2026, 2, 3),
        datetime(2026, 2, 3, 3, 5, tzinfo=UTC),
        time(6, 7),
        timedelta(days=1, seconds=30),
        Decimal("1.10"),
        UUID(int=5),
        runnable.Color.GREEN,
        group,
    )


@pytest.mark.usefixtures("_typed_arguments")
def test_typed_collections_are_entered_as_arrays(runner):
    for text in ('"ab"', "[[1]]"):
        assert "type set[int]" in errors_of(runner, "collections", tags=text)["tags"]

    assert call_of(runner, "collections", tags="[1, 1]", pair="[1, 2]") == ({1}, (1, 2))


def test_json_is_checked_against_the_whole_hint(runner):
    cases = [
        ("ids", '"123"'), ("ids", '["1"]'), ("ids", "[true]"), ("ids", "[1.5]"), ("ids", "{}"),
        ("stock", "[1]"), ("stock", '{"a": "1"}'), ("names", '{"a": "b"}'), ("either", '"ab"'),
        ("rest", '["1"]'),
    ]  # fmt: skip

    for name, text in cases:
        assert "must be of the type" in errors_of(runner, "nested", **{name: text})[name]

    values = {"ids": "[1]", "stock": '{"a": 1}', "names": '{"1": "a"}', "either": '["a"]'}
    assert call_of(runner, "nested", **values) == ([1], {"a": 1}, {1: "a"}, None, ["a"], ())


@pytest.mark.usefixtures("_typed_arguments")
def test_items_of_a_list_get_their_types(runner):
    assert "datetime.date" in errors_of(runner, "nested", days='["soon"]')["days"]

    assert call_of(runner, "nested", days='["2026-01-31"]')[3] == [date(2026, 1, 31)]


def test_form_asks_for_the_group_that_the_queue_requires(runner):
    assert "Group id" not in text_of(runner.get(url_of("once")))
    Queue.objects.configure("default", ordering_mode="group_fifo")

    assert "Group id" not in text_of(runner.get(url_of("grouped")))
    assert "required" in errors_of(runner, "once")["group-id"]
    runner.post(url_of("once"), fields(**{"group-id": "account-{1}"}))

    assert Message.objects.get().group_id == "account-{1}"


def test_other_types_are_json_without_typed_arguments(runner):
    texts = {name: f'"{text}"' for name, text in TYPED.items()}

    assert call_of(runner, "typed", **texts, group="5") == (*TYPED.values(), 5)


def test_invalid_values_are_reported_on_the_form(runner, settings):
    settings.MQLITE = {**settings.MQLITE, "MAX_BODY_BYTES": 2_000}
    cases = [
        ("plain", {}, "order", "required"),
        ("plain", {"order": "x"}, "order", "whole number"),
        ("plain", {"order": "1", "size": "2"}, "size", "valid choice"),
        ("plain", {"order": "1", "items": "[1,"}, "items", "not valid JSON"),
        ("plain", {"order": "1", "items": "[" * 5_000}, "items", "not valid JSON"),
        ("plain", {"order": "1", "note": "x" * 3_000}, "__all__", "MAX_BODY_BYTES"),
        ("variadic", {"rest": "{}"}, "rest", "JSON array"),
        ("variadic", {"more": "null"}, "more", "JSON object"),
        ("variadic", {"more": '{"last": 1}'}, "more", "last has its own field"),
        ("log_in", {"rest": "[1]"}, "options", "Fill in this field"),
    ]

    for name, values, field, text in cases:
        assert text in errors_of(runner, name, **values)[field]


def test_defaults_of_masked_keys_are_neither_shown_nor_stored(runner, settings):
    secrets = ("hunter2", "swordfish", "sesame")
    assert all(secret in text_of(runner.get(url_of("log_in"))) for secret in secrets)
    settings.MQLITE = {**settings.MQLITE, "ADMIN_MASKED_KEYS": ["password"]}

    page = text_of(runner.get(url_of("log_in")))

    assert not any(secret in page for secret in secrets)
    assert "&lt;example&gt;" in page
    assert list(errors_of(runner, "log_in", rest="[1]")) == ["password"]
    assert call_of(runner, "log_in") == "hunter2"


def test_run_leads_to_the_message_and_is_logged_without_arguments(runner):
    response = runner.post(url_of("log_in"), fields(password="letmein"))

    message = Message.objects.get()
    assert response.url == page_of(message)
    assert f"Enqueued {message}." in text_of(runner.get(response.url))
    entries = LogEntry.objects.order_by("pk")
    assert [entry.content_type.model for entry in entries] == ["message", "task"]
    assert "letmein" not in str(list(entries.values()))


def test_user_who_may_not_view_messages_returns_to_the_task(make_staff):
    assert make_staff(*RUN).post(url_of("once")).url == url_of("once", "change")


def form_of(client, name):
    return hidden_in(text_of(client.get(url_of(name))))


def test_form_that_is_submitted_twice_runs_once(runner):
    url, form = url_of("variadic"), form_of(runner, "variadic")

    first, second = runner.post(url, form), runner.post(url, form)

    assert first.url == second.url == page_of(Message.objects.get())
    assert "already submitted" in text_of(runner.get(second.url))
    runner.post(url, form | fields(first="5"))
    runner.post(url, form_of(runner, "variadic"))
    assert Message.objects.count() == 3


@pytest.mark.django_db(transaction=True)
def test_simultaneous_submits_run_once(runner):
    url, form = url_of("variadic"), form_of(runner, "variadic")
    together, answers = threading.Barrier(4), []

    def submit():
        client = Client()
        client.cookies.update(runner.cookies)
        together.wait()
        try:
            answers.append(client.post(url, form).url)
        finally:
            connections.close_all()

    threads = [threading.Thread(target=submit) for _ in range(together.parties)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    assert answers == [page_of(Message.objects.get())] * 4


def test_duplicate_of_a_unique_task_is_reported(runner):
    runner.post(url_of("once"))

    assert "Not enqueued" in text_of(runner.post(url_of("once"), follow=True))
    assert (Message.objects.count(), LogEntry.objects.count()) == (1, 2)


def test_run_needs_the_permission_and_a_known_task(runner, make_staff):
    other = reverse("admin:django_mqlite_task_run", args=["tests.integration.tasks.calls.bare"])

    assert make_staff(*VIEW, "view_task").post(url_of("once")).status_code == 403
    assert without_csrf_token(runner).post(url_of("once")).status_code == 403
    assert runner.post(other).status_code == 404
    assert runner.get(url_of("once")).status_code == 200
    assert not Message.objects.exists()


def test_task_of_a_hidden_queue_cannot_be_run(runner, monkeypatch):
    monkeypatch.setattr(QueueAdmin, "get_queryset", lambda self, request: Queue.objects.none())

    assert runner.post(url_of("once")).status_code == 404


def test_message_that_would_be_hidden_is_not_enqueued(runner, monkeypatch):
    visible = Message.objects.filter(group_id="own")
    monkeypatch.setattr(MessageAdmin, "get_queryset", lambda self, request: visible.all())

    assert errors_of(runner, "once") == {"__all__": "You may not enqueue this work."}
    assert not LogEntry.objects.exists()


def test_run_that_replaces_a_debounced_call_is_reported_and_logged(runner, monkeypatch):
    debounced = runnable.plain.using(unique="order-{order}", debounce=60)
    monkeypatch.setattr(runnable, "plain", debounced)
    debounced.enqueue(7, "old")

    page = text_of(runner.post(url_of("plain"), fields(order="7", note="new"), follow=True))

    message = Message.objects.get()
    assert "new" in str(message.data)
    assert f"Replaced {message}, which was not due yet." in page
    assert LogEntry.objects.filter(object_id=message.pk).get().is_change()


@pytest.fixture
def _aliases(settings, monkeypatch, _typed_arguments):
    settings.MQLITE = {"TASK_MODULES": [aliased.__name__]}
    monkeypatch.setitem(globals(), "MODULE", aliased.__name__)


@pytest.mark.usefixtures("_aliases")
def test_alias_has_the_field_of_its_value(runner):
    errors = errors_of(runner, "pay", amount="1.10", count="many", limit="1.5", mode="'warp'")

    assert errors.keys() == {"count", "limit", "mode"}
    received = call_of(runner, "pay", amount="1.10", count="3", mode="'slow'")
    assert repr(received) == repr((Decimal("1.10"), 3, None, "slow"))


@pytest.mark.usefixtures("_aliases")
def test_aliases_are_resolved_at_any_depth(runner):
    errors = errors_of(runner, "split", amounts='["x"]', tree='"x"', shares="1", rates='{"a": "x"}')

    assert errors.keys() == {"amounts", "tree", "shares", "rates"}
    values = {"amounts": '["1.10"]', "tree": "[1, [2]]", "shares": '["1/2"]', "rates": '{"a": 2}'}
    assert repr(call_of(runner, "split", **values)) == repr(
        ([Decimal("1.10")], [1, [2]], ["1/2"], frozendict(a=Decimal(2)))
    )


@pytest.mark.usefixtures("_aliases")
def test_task_with_a_name_for_type_checkers_is_masked(admin_client):
    aliased.charge.enqueue("4242-4242", "one half")

    page = text_of(admin_client.get(page_of(Message.objects.get())))

    assert ("one half" in page, "4242-4242" in page) == (True, False)
