"""LocaleMiddleware, and the recipes of docs/middleware.md."""

from contextvars import copy_context
from copy import deepcopy
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from uuid import uuid4
from zoneinfo import ZoneInfo

import pytest
from django.tasks import signals
from django.tasks.exceptions import TaskResultDoesNotExist
from django.utils import timezone, translation

from django_mqlite.middleware import LocaleMiddleware
from django_mqlite.models import Message
from tests.support import steps
from tests.support.middleware import path_to
from tests.support.pages import mqlite_setting, python_block

from . import calls


def run_block(containing):
    names = {}
    exec(python_block("middleware.md", containing), names)
    return names


def active_locale():
    return translation.get_language(), timezone.get_current_timezone_name()


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("async_safe", [True, False])
def test_each_task_runs_in_the_locale_of_its_caller(tasks_queue, settings, monkeypatch, async_safe):
    settings.MQLITE = mqlite_setting("middleware.md")
    monkeypatch.setattr(LocaleMiddleware, "async_safe", async_safe)
    monkeypatch.setattr(calls, "action", active_locale)
    monkeypatch.setattr(steps, "steps", lambda: calls.seen.append(active_locale()))
    locales = [("de", "Europe/Berlin"), ("ja", "Asia/Tokyo"), active_locale()]
    results = []
    for language, zone in locales:
        with translation.override(language), timezone.override(zone):
            results += [calls.perform.enqueue(), calls.perform_async.enqueue()]
            steps.async_task.enqueue()  # which calls a synchronous function

    steps.work()

    for result in results:
        result.refresh()
    assert [tuple(result.return_value) for result in results[::2]] == locales
    assert [tuple(result.return_value) for result in results[1::2]] == locales
    assert sorted(calls.seen) == sorted(locales)


@pytest.mark.django_db(transaction=True)
def test_receiver_restores_the_locale_of_a_call_that_is_not_kept(
    tasks_queue, settings, monkeypatch
):
    def receiver(task_result, **_):
        seen.append(active_locale())
        with deepcopy(task_result).restore_context():
            seen.append(active_locale())

    settings.MQLITE, seen = mqlite_setting("middleware.md"), []
    settings.TASKS = {"default": settings.TASKS["default"] | {"OPTIONS": {"RESULT_TTL": 0}}}
    monkeypatch.setattr(calls, "action", list)
    with translation.override("de"), timezone.override("Asia/Tokyo"):
        result = calls.perform.enqueue()
    with result.restore_context():
        assert active_locale() == ("de", "Asia/Tokyo")

    signals.task_finished.connect(receiver)
    try:
        steps.work()
    finally:
        signals.task_finished.disconnect(receiver)

    assert seen == [active_locale(), ("de", "Asia/Tokyo")]
    with pytest.raises(TaskResultDoesNotExist), result.restore_context():
        pass


def delivered(properties):
    return LocaleMiddleware().around_delivery(Message(properties=properties))


def test_locale_is_restored_after_an_exception_that_is_frozen():
    @dataclass(frozen=True)
    class Frozen(Exception): ...

    before = active_locale()

    with pytest.raises(Frozen), delivered({"language": "de", "time_zone": "Asia/Tokyo"}):
        raise Frozen

    assert active_locale() == before


@pytest.mark.parametrize(
    "zone",
    [UTC, ZoneInfo("Etc/GMT+5"), timezone.get_fixed_timezone(timedelta(minutes=-210))],
    ids=str,
)
def test_time_zone_with_a_fixed_offset_is_restored(zone):
    with timezone.override(zone):
        properties = LocaleMiddleware().on_enqueue(None)

    with delivered(properties):
        restored = timezone.localtime(datetime(2026, 1, 1, tzinfo=UTC))

    assert restored.utcoffset() == zone.utcoffset(None)


def test_deactivated_language_is_not_stored():
    with translation.override(None):
        assert "language" not in LocaleMiddleware().on_enqueue(None)


@pytest.mark.parametrize(
    ("stored", "active"), [("de-CH", "de"), ("tlh", "tlh"), ("en-us", "en-us"), ("ja", "fr")]
)
def test_language_is_matched_against_the_settings(settings, stored, active):
    settings.LANGUAGES = [("de", "German"), ("en", "English"), ("tlh", "Klingon")]

    with translation.override("fr"), delivered({"language": stored}):
        assert translation.get_language() == active


def test_unknown_values_leave_the_locale_of_the_worker():
    values = ["", "xx", "../..", "Europe", "+9900", "a\0", "\ud800", "x-" * 20_000, 7, None, ["de"]]
    before = active_locale()

    for properties in (None, *({"language": value, "time_zone": value} for value in values)):
        with delivered(properties):
            assert active_locale() == before


def test_request_id_may_be_a_uuid(tasks_queue, settings):
    recipe, id = run_block("class RequestIdMiddleware"), uuid4()
    settings.MQLITE = {"MIDDLEWARE": [path_to(recipe["RequestIdMiddleware"])]}
    request = copy_context()
    request.run(recipe["request_id"].set, id)

    request.run(calls.perform.enqueue)

    assert Message.objects.get().properties["request_id"] == str(id)


def test_request_id_reaches_a_task_that_a_task_enqueues(tasks_queue, settings, perform):
    recipe = run_block("class RequestIdMiddleware")
    request_id = recipe["request_id"]
    settings.MQLITE = {"MIDDLEWARE": [path_to(recipe["RequestIdMiddleware"])]}
    request = copy_context()
    request.run(request_id.set, "r-1")
    request.run(calls.perform.enqueue)

    def action():
        calls.seen.append(request_id.get())
        if len(calls.seen) == 1:
            calls.perform_async.enqueue()

    perform(action)  # enqueues another call, outside the request

    assert calls.seen == ["r-1", "", "r-1"]
