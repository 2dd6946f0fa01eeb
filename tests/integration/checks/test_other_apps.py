"""Checks of other apps' settings. The nox session `established-site` runs the real apps."""

import sys
from types import SimpleNamespace

import pytest
from django.apps import apps
from django.db import connection

from django_mqlite.checks.other_apps import JSON_CONNECTOR, SQL_CONNECTOR, check_other_apps

pytestmark = pytest.mark.sqlite_only("the default connectors are those for SQLite")

ENGINE, DJANGOS = "django_mqlite.sqlite3", "django.db.backends.sqlite3"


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
