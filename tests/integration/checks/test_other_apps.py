"""Checks of other apps' settings. The nox session `established-site` runs the real apps."""

import sys
from types import SimpleNamespace

import pytest
from django.apps import apps
from django.db import connection

from django_mqlite.checks.other_apps import JSON_CONNECTOR, SQL_CONNECTOR, check_other_apps

pytestmark = pytest.mark.sqlite_only("the default connectors are those for SQLite")

ENGINE, DJANGOS = "django_mqlite.sqlite3", "django.db.backends.sqlite3"
BACKEND = "django_mqlite.task_backend.MqliteBackend"
DATABASE_SEARCH = "wagtail.search.backends.database"
ELASTICSEARCH = "wagtail.search.backends.elasticsearch9"


def connector(path, alias="default"):
    return {"DBBACKUP_CONNECTORS": {alias: {"CONNECTOR": path}}}


@pytest.mark.parametrize(
    ("version", "engine", "values", "ids"),
    [
        ("5.4.3", ENGINE, {}, []),
        ("5.4.3", DJANGOS, {}, []),
        ("5.4.3", "django_mqlite.libsql", {}, ["mqlite.W052"]),
        ("4.3.0", ENGINE, {}, []),
        ("4.3.0", DJANGOS, {}, ["mqlite.E029"]),
        ("4.3.0", DJANGOS, connector("dbbackup.db.sqlite.SqliteCPConnector"), []),
        ("5.4.3", ENGINE, connector(SQL_CONNECTOR), ["mqlite.E029"]),
        ("5.4.3", ENGINE, {"DBBACKUP_CONNECTOR_MAPPING": {ENGINE: SQL_CONNECTOR}}, ["mqlite.E029"]),
        ("5.4.3", ENGINE, connector(SQL_CONNECTOR, "other"), []),
        ("5.4.3", ENGINE, connector(SQL_CONNECTOR) | {"DBBACKUP_DATABASES": ["other"]}, []),
        ("5.4.3", ENGINE, connector(JSON_CONNECTOR), ["mqlite.W052"]),
    ],
)
def test_only_harmful_connectors_are_reported(settings, monkeypatch, version, engine, values, ids):
    monkeypatch.setattr(apps, "is_installed", lambda name: name == "dbbackup")
    monkeypatch.setitem(sys.modules, "dbbackup", SimpleNamespace(__version__=version))
    monkeypatch.setitem(connection.settings_dict, "ENGINE", engine)
    for name, value in values.items():
        setattr(settings, name, value)

    assert [message.id for message in check_other_apps()] == ids


@pytest.mark.parametrize(
    ("backend", "is_enabled", "ids"),
    [
        ("locmem.LocMemCache", True, ["mqlite.W053"]),
        ("locmem.LocMemCache", False, []),
        ("filebased.FileBasedCache", True, []),
    ],
)
def test_cachalot_needs_a_shared_cache(settings, monkeypatch, backend, is_enabled, ids):
    monkeypatch.setattr(apps, "is_installed", lambda name: name == "cachalot")
    settings.CACHES = {"default": {"BACKEND": f"django.core.cache.backends.{backend}"}}
    settings.CACHALOT_ENABLED = is_enabled

    assert [message.id for message in check_other_apps()] == ids


def search(name="default", **options):
    return {"WAGTAILSEARCH_BACKENDS": {name: {"BACKEND": DATABASE_SEARCH, **options}}}


def tasks(**options):
    return {"TASKS": {"default": {"BACKEND": BACKEND, **options}}}


@pytest.fixture
def wagtail(settings, monkeypatch):
    monkeypatch.setattr(apps, "is_installed", lambda name: name == "wagtail.documents")
    settings.TASKS = tasks()["TASKS"]


@pytest.mark.usefixtures("wagtail")
@pytest.mark.parametrize(
    ("values", "is_affected"),
    [
        ({}, True),
        (search(), True),
        (search("other", BACKEND=ELASTICSEARCH), True),
        (search(BACKEND=ELASTICSEARCH), False),
        (search(BACKEND=f"{DATABASE_SEARCH}.fallback"), False),
        (search(AUTO_UPDATE=False), False),
        (tasks(OPTIONS={"EAGER": True}), False),
        (tasks(BACKEND="django.tasks.backends.immediate.ImmediateBackend"), False),
    ],
)
def test_wagtail_is_reported_only_if_workers_write_its_index(settings, values, is_affected):
    for name, value in values.items():
        setattr(settings, name, value)

    assert [message.id for message in check_other_apps()] == ["mqlite.W059"] * is_affected


@pytest.mark.usefixtures("wagtail")
def test_wagtail_with_atomic_requests_is_not_reported(monkeypatch):
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", True)

    assert check_other_apps() == []
