"""The reference has every public name, and no other."""

import inspect
import re
from inspect import getattr_static
from types import ModuleType

import pytest
from django.apps import apps

import django_mqlite
from django_mqlite import conf, managers, models, signals, sqlite3, task_backend, testing, workflows
from django_mqlite.message import MessageOptions
from django_mqlite.recurrence import ScheduleOptions
from django_mqlite.types import QueueConfig, State
from tests.support.source import ROOT

from . import write_api

DOCS = ROOT / "docs"
NAMES = write_api.public_names()
NOT_IN_STAR = {"task"}
"""The public names that `import *` leaves out, because they would replace Django's."""
WITHOUT_PROMISE = {
    "Message": """claimed_at claimed_token delete delivery incomplete_batch run_wait save
        stopping_call filling unscoped""",
    "Queue": "from_db save",
    **dict.fromkeys(managers.__all__, "connection database get_queryset"),
}
"""The members that only the worker, the admin and the commands use. They may change at any time."""

MODELS_WITHOUT_PROMISE = {"Dedup", "MetaEntry", "ReceiveAttempt", "SettlementReceipt", "Task"}
"""The models that exist only so that Django knows their tables."""

PACKAGES = (django_mqlite, sqlite3, task_backend, testing, workflows)
OPERATIONS = {
    "abandon", "claim", "complete", "defer", "enqueue", "publish", "purge", "redrive", "reject",
    "renew", "schedule", "settle",
}  # fmt: skip
CLASSES = {
    "Message": models.Message,
    "Queue": models.Queue,
    **{name: getattr(managers, name) for name in managers.__all__},
}


def own_members(cls: type) -> set[str]:
    """Return the names that the class and its bases in this package define.

    The methods that a manager passes on to its query set are documented there.
    """
    fields = {field.attname for field in cls._meta.fields} if hasattr(cls, "_meta") else set()
    return {
        name
        for base in cls.__mro__
        if base.__module__.startswith("django_mqlite") and base is not managers.SelectingManager
        for name in vars(base)
        if not name.startswith("_")
        and name not in fields
        and not re.match(r"(objects|get_\w+_display|get_(next|previous)_by_\w+)$", name)
        and not isinstance(getattr_static(cls, name), type)
    }


def test_api_page_is_up_to_date():
    written = write_api.PAGE.read_text(encoding="utf-8")

    assert written == write_api.page(), "Run `python -m tests.docs.write_api`."


def test_api_page_explains_errors_and_says_what_raises_them():
    entries, _, errors = write_api.PAGE.read_text(encoding="utf-8").partition("## Errors")

    assert re.search(r"^  - `claim\(.* Raises QueueNotFound", entries, re.MULTILINE)
    assert "- `QueueNotFound`: The queue does not exist." in errors


@pytest.mark.parametrize("package", PACKAGES, ids=lambda package: package.__name__)
def test_reference_has_the_public_names_of_a_package(package):
    inside = f"{package.__name__}."
    shown = {path.removeprefix(inside) for path in NAMES if path.startswith(inside)}

    optional = NOT_IN_STAR if package is django_mqlite else set()
    assert {name for name in shown if "." not in name} == {*package.__all__, *optional}


def test_package_has_no_public_names_by_accident():
    public = {
        name
        for name, value in inspect.getmembers(django_mqlite)
        if not name.startswith("_") and not isinstance(value, ModuleType)
    }

    assert public - NOT_IN_STAR == set(django_mqlite.__all__)


@pytest.mark.parametrize("name", CLASSES)
def test_member_is_in_the_reference_or_has_no_promise(name):
    (shown,) = [members for path, members in NAMES.items() if path.endswith(f".{name}")]

    assert own_members(CLASSES[name]) == shown | set(WITHOUT_PROMISE[name].split())


def test_signals_are_in_the_reference():
    names = {name for name, value in vars(signals).items() if isinstance(value, signals.Signal)}

    assert {path for path in NAMES if path.startswith("django_mqlite.signals.")} == {
        f"django_mqlite.signals.{name}" for name in names
    }


def test_models_are_in_the_reference_or_have_no_promise():
    defined = {model.__name__ for model in apps.get_app_config("django_mqlite").get_models()}
    shown = {path.rpartition(".")[2] for path in NAMES if path.startswith("django_mqlite.models.")}

    assert shown == {"AccessKey", "DeadLetter", "Message", "Queue", "Schedule", "Subscription"}
    assert defined - shown == MODELS_WITHOUT_PROMISE


def table_of(page: str, heading: str) -> dict[str, str]:
    """Return the last column under the heading, by each name in the first column."""
    text = (DOCS / page).read_text(encoding="utf-8").partition(heading)[2].partition("\n## ")[0]
    rows = re.findall(r"^\| (`.*?) \|(?:.*\|)? (.*?) \|$", text, re.MULTILINE)
    return {name: default for cell, default in rows for name in re.findall(r"`([\w-]+)`", cell)}


def test_settings_are_in_the_reference():
    known = {"QUEUES", "SCHEDULES", *conf.SETTING_OPTIONS}

    assert set(table_of("reference/settings.md", "# Settings")) == known


def test_schedule_options_are_on_their_pages():
    page = (DOCS / "messages.md").read_text(encoding="utf-8")
    (sentences,) = re.findall(r"To send a message on a .*\n.*", page)
    documented = {*table_of("schedules.md", "## Options"), *re.findall(r"`(\w+)`", sentences)}

    assert documented == set(ScheduleOptions.__annotations__)


def test_queue_options_are_in_the_reference():
    assert set(table_of("reference/settings.md", "## Queue options")) == set(conf.QUEUE_OPTIONS)


def test_queue_defaults_are_those_in_the_reference():
    documented = table_of("reference/settings.md", "## Queue options")
    default = QueueConfig()

    assert documented["ordering_mode"] == f'`"{default.ordering_mode}"`'
    assert documented["lock_duration"] == f"{default.lock_duration_ms // 1_000} s"
    assert documented["max_attempts"] == str(default.max_delivery_count)
    backoff = f"{default.backoff_base_ms // 1_000} s, {default.backoff_max_ms // 3_600_000} h"
    assert documented["backoff_base"] == documented["backoff_max"] == backoff
    assert documented["default_ttl"] == str(default.default_ttl_ms)
    assert documented["fail_on_expire"] == str(default.dead_letter_on_expire)
    assert documented["dedup_window"] == str(default.dedup_window_ms)
    assert documented["retain_completed"] == str(default.retain_completed_ms)


def test_enqueue_options_are_on_their_page():
    documented = table_of("messages.md", "## Enqueue")

    assert set(documented) == set(MessageOptions.__annotations__)


def test_diagram_has_every_state_and_no_other():
    diagram = (DOCS / "states.svg").read_text(encoding="utf-8")

    assert sorted(re.findall(r'class="name".*?>(\w+)<', diagram)) == sorted(State)
    assert set(table_of("messages.md", "![")) == set(State)


def test_operations_and_their_objects_are_in_the_glossary():
    text = (
        (DOCS / "reference/guarantees.md").read_text(encoding="utf-8").partition("## Glossary")[2]
    )
    words = set(re.findall(r"\*\*([a-z ]+)\*\*", text.lower()))

    assert words >= OPERATIONS | {"lease", "lock token", "delivery count", "dead letter", "reaper"}
