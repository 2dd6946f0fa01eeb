"""Schedules created at run time in the admin: the forms, their permissions, masks and pages."""

import io
import sys

import pytest
from django.contrib.admin import AdminSite
from django.contrib.admin.models import LogEntry
from django.contrib.admin.utils import quote
from django.core.exceptions import PermissionDenied
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse

from django_mqlite.admin.schedules.model_admin import ScheduleAdmin
from django_mqlite.models import Queue, Schedule
from tests.integration.admin import runnable
from tests.integration.admin.forms import form_with
from tests.integration.admin.pages import read_only, text_of
from tests.integration.mqlite_command.calls import mqlite
from tests.support.schedulable import INTERNAL, REPORT, SETTINGS, fill, overwrite

LIST = reverse("admin:django_mqlite_schedule_changelist")
ADD = reverse("admin:django_mqlite_schedule_add")
EDIT = ("view_schedule", "add_schedule", "change_schedule", "delete_schedule")
FORM = {"name": "new", "task": REPORT, "args": "[1]", "cron": "@daily"}
FORM |= {"catch_up": "latest", "overlap": "allow"}
SECRET = "<b>hunter2"


def url(view, key="runtime-schedule:s"):
    return reverse(f"admin:django_mqlite_schedule_{view}", args=[quote(key)])


def options(name="s"):
    return Schedule.objects.status(name).options


@pytest.fixture(autouse=True)
def _schedule(settings, queue, clock, monkeypatch):
    monkeypatch.setattr("django_mqlite.handlers.periodic._declared", {})
    declared = {"every": 60, "task": REPORT, "args": [1]}
    settings.MQLITE = {**SETTINGS, "SCHEDULES": {"declared": declared}}
    Schedule.objects.create_schedule(
        "s", every=60, task=REPORT, args=[4711], kwargs={"token": SECRET}, priority=2
    )


@pytest.fixture
def editor(make_staff):
    return make_staff(*EDIT, "view_body", "pause_schedule")


@pytest.mark.sample
def test_schedule_is_added_changed_and_deleted_with_a_history(editor):
    key = "runtime-schedule:new"
    changed = {**FORM, "args": "[2]", "cron": "", "every": "5m", "timezone": "UTC"}

    page = text_of(editor.post(ADD, {**FORM, "timezone": "UTC"}, follow=True))
    assert "new added." in page
    assert all(url(view, key) in page for view in ("change", "delete", "history"))
    assert 'value="@daily"' in text_of(editor.get(url("change", key)))
    assert "new changed." in text_of(editor.post(url("change", key), changed, follow=True))
    assert (options("new")["args"], options("new")["every"]) == ([2], "5m")
    editor.post(LIST, {"action": "pause", "schedule": "new"})
    history = text_of(editor.get(url("history", key)))
    assert "Delete schedule new" in text_of(editor.get(url("delete", key)))
    assert "new deleted." in text_of(editor.post(url("delete", key), follow=True))

    assert f"Changed args, cron, every: {REPORT}, every 5 min." in history
    assert "Paused." in history
    entries = LogEntry.objects.order_by("pk").values_list("object_repr", "action_flag")
    assert list(entries) == [("new", 1), ("new", 2), ("new", 2), ("new", 3)]
    assert [status.name for status in Schedule.objects.statuses()] == ["declared", "s"]


@pytest.mark.parametrize(
    ("values", "error"),
    [
        ({"task": INTERNAL}, "Select a valid choice"),
        ({"name": "s"}, "already: change it"),
        ({"name": "declared"}, "is declared in the project"),
        ({"name": "a b"}, "Invalid schedule name"),
        ({"args": "[1"}, "Enter a valid JSON"),
        ({"args": "[NaN]"}, "Nothing was changed"),
        ({"args": '{"a": 1}'}, "must be a list"),
        ({"args": ""}, "customer"),
        ({"cron": "daily"}, "not a valid cron expression"),
        ({"every": "5m"}, "either a cron expression or a period"),
    ],
)
def test_invalid_form_is_shown_again(editor, values, error):
    assert error in text_of(editor.post(ADD, {**FORM, **values}))

    assert (len(Schedule.objects.statuses()), LogEntry.objects.count()) == (2, 0)


@pytest.mark.parametrize("view", ["add", "change", "delete"])
def test_form_requires_its_own_permission(make_staff, view):
    client = make_staff(*(name for name in EDIT if name != f"{view}_schedule"))
    page = ADD if view == "add" else url(view)

    assert client.post(page, FORM).status_code == 403
    assert page not in text_of(client.get(LIST))


@pytest.mark.parametrize(
    "key",
    [
        "schedule:declared",
        "runtime-schedule:declared",
        "runtime-schedule:internal",
        "runtime-schedule:message",
        "runtime-schedule:damaged",
        "runtime-schedule:\0",
    ],
)
def test_only_schedules_of_schedulable_tasks_are_editable(editor, key):
    Schedule.objects.create_schedule("internal", every=60, task=INTERNAL)
    Schedule.objects.create_schedule("message", every=60, queue="jobs")
    overwrite("runtime-schedule:damaged", "[]")

    for page in (url("change", key), url("delete", key)):
        assert page not in text_of(editor.get(LIST))
        assert editor.get(page).url == LIST
        assert editor.post(page, FORM).status_code == 403


@pytest.mark.parametrize("view", ["change", "delete"])
def test_form_of_a_deleted_schedule_says_so(editor, view):
    Schedule.objects.delete_schedule("s")

    assert editor.get(url(view)).url == LIST
    editor.get(LIST)
    assert "no longer exists" in text_of(editor.post(url(view), FORM, follow=True))


def test_stale_form_saves_only_the_changed_fields(editor):
    form = form_with("every", editor.get(url("change")))
    Schedule.objects.change_schedule("s", cron="@daily", args=[1], overlap="skip")
    expected = options() | {"catch_up": "none"}
    del expected["kwargs"]

    editor.post(url("change"), form | {"kwargs": "", "catch_up": "none"})

    assert options() == expected
    assert LogEntry.objects.get().change_message.startswith("Changed kwargs, catch_up:")


def test_save_replaces_a_former_name_of_the_task(editor, monkeypatch):
    monkeypatch.setattr("django_mqlite.message.former_names._current", {"shop.report": REPORT})
    Schedule.objects.change_schedule("s", task="shop.report")

    editor.post(url("change"), form_with("every", editor.get(url("change"))))

    assert options()["task"] == REPORT


def test_schedule_of_a_removed_task_can_only_be_deleted(editor, monkeypatch):
    monkeypatch.delattr(REPORT)

    page = text_of(editor.get(LIST))

    assert (url("change") in page, url("delete") in page) == (False, True)
    assert editor.post(url("change"), FORM).status_code == 403
    assert "s deleted." in text_of(editor.post(url("delete"), follow=True))


def test_task_of_a_broken_module_does_not_count_as_removed(editor, settings, monkeypatch):
    settings.MQLITE = dict(SETTINGS)  # broken modules are forgotten when the setting is restored
    monkeypatch.setitem(sys.modules, REPORT.rpartition(".")[0], None)

    assert editor.post(url("delete")).status_code == 403


@pytest.mark.parametrize(
    ("permissions", "masked", "shown"),
    [
        (["view_body"], [], ["4711", "&lt;b&gt;hunter2"]),
        (["view_body"], ["token"], ["4711"]),
        ([], [], []),
    ],
)
def test_arguments_are_shown_like_bodies(make_staff, settings, permissions, masked, shown):
    settings.MQLITE = {**SETTINGS, "ADMIN_MASKED_KEYS": masked}
    client = make_staff(*EDIT, *permissions)

    for page in (text_of(client.get(LIST)), text_of(client.get(url("change")))):
        assert [text for text in ("4711", "&lt;b&gt;hunter2", SECRET) if text in page] == shown


def test_change_keeps_the_arguments_that_the_user_cannot_see(make_staff):
    before = options()

    make_staff(*EDIT).post(url("change"), {**FORM, "cron": "", "every": "30.0"})

    assert options() == {**before, "every": "30.0"}


def test_add_page_without_schedulable_tasks_names_the_option(editor, settings):
    assert ADD in editor.get(ADD.removesuffix("add/")).text
    settings.MQLITE = {}

    response = editor.get(ADD, follow=True)

    assert "mark one with @task(schedulable=True)" in text_of(response)
    assert ADD not in response.text + editor.get("/admin/").text


def test_list_is_paged_and_searched_with_bounded_queries(editor):
    fill(2_000)

    with read_only(), CaptureQueriesContext(connection) as captured:
        first = text_of(editor.get(LIST))
    last = text_of(editor.get(LIST, {"q": "S119", "after": "s11949"}))

    assert len(captured) < 70
    assert [page.count('<th scope="row">') for page in (first, last)] == [50, 50]
    assert "?after=s10047" in first
    assert ('?q=S119" rel="first"' in last, "End of list" in last) == (True, True)
    assert "There are no such schedules." in text_of(editor.get(LIST, {"q": "%"}))
    assert editor.get(LIST, {"q": "\0"}).status_code == 400


class OwnRows(ScheduleAdmin):
    def get_queryset(self, request):
        return super().get_queryset(request).filter(key__contains=":red-")


class OwnViews(ScheduleAdmin):
    def has_view_permission(self, request, obj=None):
        return obj is None or str(obj).startswith("red-")


@pytest.mark.parametrize("restricted", [OwnRows, OwnViews])
def test_schedule_of_another_tenant_is_hidden_and_refused(make_request, restricted):
    admin = restricted(Schedule, AdminSite())

    admin.add_view(make_request("post", **{**FORM, "name": "red-1"}))
    refused = admin.add_view(make_request("post", **{**FORM, "name": "blue-1"}))
    for view in (admin.change_view, admin.delete_view):
        with pytest.raises(PermissionDenied):
            view(make_request("post", **FORM), "runtime-schedule:s")

    rows = admin.changelist_view(make_request()).context_data["rows"]
    assert [row["status"].name for row in rows] == ["red-1"]
    assert "would be hidden from you" in str(refused.context_data["form"].errors)
    assert [status.name for status in Schedule.objects.statuses()] == ["declared", "red-1", "s"]


@pytest.mark.parametrize(
    ("values", "field", "text"),
    [
        ({"cron": "*/90 * * * *"}, "cron", "Cron expression has a step of 90 in the minute"),
        ({"cron": "0 */25 * * *"}, "cron", "use “Period” instead of “Cron expression”"),
        ({"cron": "daily"}, "cron", "Cron expression is not a valid"),
        ({"cron": "", "every": "soon"}, "every", "Period"),
        ({"cron": "", "every": "1d", "timezone": "UTC"}, "timezone", "A period has no time zone"),
        ({"timezone": "Berlin"}, "timezone", "Time zone is not a known"),
        ({"name": "s"}, "name", "already"),
        ({"name": "a b"}, "name", "Invalid schedule name"),
        ({"args": ""}, "args", "customer"),
        ({"args": '{"a": 1}'}, "args", "Positional arguments must be a list"),
        ({"kwargs": '{"tokn": 1}'}, "kwargs", "tokn"),
    ],
)
def test_error_is_shown_at_its_field(editor, values, field, text):
    errors = editor.post(ADD, FORM | values).context["form"].errors

    assert list(errors) == [field]
    assert text in errors[field][0]


def test_surprising_expression_is_saved_with_a_warning(editor):
    notes, text = io.StringIO(), "ticks when the minute is 0, 45, not in steps of 45"

    for page in (ADD, url("change")):
        assert text in text_of(editor.post(page, FORM | {"cron": "*/45 * * * *"}, follow=True))

    mqlite("schedules", stderr=notes)
    mqlite("schedules", "new", stderr=notes)
    assert notes.getvalue().count(text) == 3


def test_period_that_replaces_an_expression_reports_the_removed_time_zone(editor):
    Schedule.objects.change_schedule("s", cron="@daily", timezone="Europe/Berlin")
    values = FORM | {"cron": "", "every": "1d", "timezone": "Europe/Berlin"}

    page = text_of(editor.post(url("change"), values, follow=True))

    assert "The time zone Europe/Berlin was removed" in page
    assert "timezone" not in options()


@pytest.fixture
def runnable_tasks(settings, make_queue):
    settings.MQLITE = {"TASK_MODULES": [runnable.__name__]}
    make_queue("default")
    return runnable.nightly.module_path, runnable.grouped.module_path


@pytest.mark.parametrize(("field", "value"), [("args", '["123"]'), ("kwargs", '{"ids": "123"}')])
def test_arguments_are_checked_against_the_type_hints(editor, runnable_tasks, field, value):
    form = editor.post(ADD, FORM | {"task": runnable_tasks[0], "args": "", field: value})

    assert form.context["form"].errors == {field: ["ids must be of the type list[int]."]}


def test_task_without_the_group_that_its_queue_requires_gets_no_schedule(editor, runnable_tasks):
    ungrouped, grouped = runnable_tasks
    Queue.objects.configure("default", ordering_mode="group_fifo")

    field = editor.get(ADD).context["form"].fields["task"]

    assert (field.choices, ungrouped in field.help_text) == ([(grouped, grouped)], True)
    assert editor.post(ADD, FORM | {"task": grouped}).status_code == 302
    for options in ({"task": ungrouped, "args": [[1]]}, {"queue": "default"}):
        with pytest.raises(ValueError, match=r"is group_fifo: give .* a group_id"):
            Schedule.objects.create_schedule("other", every=60, **options)
    with pytest.raises(ValueError, match="is group_fifo"):
        Schedule.objects.change_schedule("new", task=ungrouped)
