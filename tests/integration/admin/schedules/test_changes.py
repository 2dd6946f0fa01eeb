"""The schedule form converts its arguments, and reports what others have changed meanwhile."""

import json
from datetime import UTC, date, datetime

import pytest
from django.contrib.auth.models import Group

from django_mqlite.models import Message, Schedule
from django_mqlite.task_backend.values import decoded
from tests.integration.admin.forms import form_with
from tests.integration.admin.pages import words_of
from tests.integration.admin.runnable import Color
from tests.support.schedulable import dispatch

from . import reminders
from .test_forms import ADD, FORM, LIST, options, url

REMIND, NOTE = reminders.remind.module_path, reminders.note.module_path
TEXT, AT = "2030-01-31T09:00:00+00:00", datetime(2030, 1, 31, 9, tzinfo=UTC)
BERLIN = {"cron": "0 3 * * *", "timezone": "Europe/Berlin"}


@pytest.fixture(autouse=True)
def _tasks(settings, queue, clock, monkeypatch):
    monkeypatch.setattr("django_mqlite.handlers.periodic._declared", {})
    settings.MQLITE = {"TASK_MODULES": [reminders.__name__]}


@pytest.fixture
def typed(settings):
    backend = {**settings.TASKS["default"], "OPTIONS": {"TYPED_ARGUMENTS": True}}
    settings.TASKS = {"default": backend}


def add(client, *args, **kwargs):
    call = {"task": REMIND, "args": json.dumps(args), "kwargs": json.dumps(kwargs)}
    return client.post(ADD, FORM | {"name": "s"} | call)


def opened(client):
    return form_with("every", client.get(url("change")))


def call():
    """Return the arguments that the task receives from the schedule."""
    return decoded(json.loads(bytes(Schedule.objects.run_now("s").body)))


@pytest.mark.parametrize("is_typed", [True, False])
def test_text_that_is_no_datetime_is_refused(admin_client, request, is_typed):
    if is_typed:
        request.getfixturevalue("typed")

    errors = add(admin_client, "x").context["form"].errors

    assert errors == {"args": ["at must be of the type datetime.datetime."]}


def test_arguments_stay_json_without_typed_arguments(admin_client):
    add(admin_client, TEXT)

    assert call()["args"] == [TEXT]


def test_tick_has_the_types_of_the_hints(admin_client, typed, clock):
    group = Group.objects.create(name="staff")
    add(admin_client, TEXT, "2030-02-01", colors=["RED"], group=group.pk)

    clock.advance(86_400)
    dispatch()

    assert decoded(json.loads(bytes(Message.objects.get().body))) == {
        "args": [AT, date(2030, 2, 1)],
        "kwargs": {"colors": {Color.RED}, "group": group},
    }


def test_stored_arguments_are_shown_as_they_can_be_typed(admin_client, typed):
    add(admin_client, TEXT, colors=["RED"])
    form = opened(admin_client)

    admin_client.post(url("change"), form | {"kwargs": '{"colors": ["r", "GREEN"]}'})

    assert (form["args"], form["kwargs"]) == ([f'["{TEXT}"]'], ['{"colors": ["r"]}'])
    assert "datetime" not in words_of(admin_client.get(LIST))
    assert call() == {"args": [AT], "kwargs": {"colors": set(Color)}}


def test_missing_arguments_are_an_empty_field(admin_client):
    assert form_with("every", admin_client.get(ADD))["kwargs"] == [""]


def test_unchanged_argument_keeps_the_type_that_code_has_given_it(admin_client, typed):
    Schedule.objects.create_schedule("s", task=REMIND, args=[TEXT], every=60)

    admin_client.post(url("change"), opened(admin_client) | {"args": f'["{TEXT}", "2030-02-01"]'})

    assert call()["args"] == [TEXT, date(2030, 2, 1)]


def test_other_task_gets_the_types_of_its_own_hints(admin_client, typed):
    add(admin_client, TEXT)

    for task, argument in ((NOTE, TEXT), (REMIND, AT)):
        admin_client.post(url("change"), opened(admin_client) | {"task": task})
        assert call()["args"] == [argument]


def test_arguments_from_python_replace_only_their_own_types(admin_client, typed):
    add(admin_client, TEXT, colors=["RED"])

    Schedule.objects.change_schedule("s", args=["soon"], every=60)

    assert call() == {"args": ["soon"], "kwargs": {"colors": {Color.RED}}}


def test_user_without_view_body_keeps_the_types(admin_client, make_staff, typed):
    add(admin_client, TEXT)
    client = make_staff("view_schedule", "change_schedule")

    client.post(url("change"), opened(client) | {"cron": "@hourly"})

    assert (options()["cron"], call()["args"]) == ("@hourly", [AT])


def test_stale_form_keeps_a_newer_time_zone(admin_client):
    Schedule.objects.create_schedule("s", task=NOTE, args=["a"], **BERLIN)
    form = opened(admin_client)
    Schedule.objects.change_schedule("s", timezone="Asia/Tokyo")

    admin_client.post(url("change"), form | {"cron": "@daily"})

    assert (options()["cron"], options()["timezone"]) == ("@daily", "Asia/Tokyo")


@pytest.mark.parametrize(
    ("shown", "meanwhile", "typed_in", "named", "saved"),
    [
        (BERLIN, {"every": 60}, {"cron": "@daily"}, "Period: 1 min", BERLIN | {"cron": "@daily"}),
        ({"every": 60}, BERLIN, {"every": "5m"}, "Time zone: Europe/Berlin", {"every": "5m"}),
        (
            BERLIN,
            {"args": ["b"]},
            {"args": '["c"]'},
            'Positional arguments: ["b"]',
            {"args": ["c"]},
        ),
        (
            BERLIN,
            {"task": REMIND},
            {"args": '["c"]'},
            f"Task: {REMIND}",
            {"task": NOTE, "args": ["c"]},
        ),
    ],
)
def test_conflict_is_shown_before_it_is_saved(
    admin_client, shown, meanwhile, typed_in, named, saved
):
    Schedule.objects.create_schedule("s", task=NOTE, args=["a"], **shown)
    form = opened(admin_client)
    before = Schedule.objects.change_schedule("s", overlap="skip", **meanwhile).options

    refused = admin_client.post(url("change"), form | typed_in)
    assert options() == before
    assert named in refused.context["form"].non_field_errors()[0]

    admin_client.post(url("change"), form_with("every", refused))
    assert options().items() >= (saved | {"overlap": "skip"}).items()
