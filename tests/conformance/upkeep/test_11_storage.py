"""11 Storage; tests/migrations checks the schema, the plans are in tests/plans."""

from types import SimpleNamespace

import pytest
from django.db import connection

from django_mqlite.conf import sqlite_options
from django_mqlite.monitoring.health.project import MANY_DEAD_ROWS, dead_rows
from django_mqlite.queue.upkeep.fingerprints import location_of
from django_mqlite.queue.upkeep.storage import DatabaseServer, storage, wal_bytes
from tests.support.engines import SETTINGS, database, execute


@pytest.mark.rule("11.3")
@pytest.mark.sqlite_only("reads pragmas")
@pytest.mark.parametrize(
    ("engine", "options"),
    [("django_mqlite.sqlite3", {}), ("django.db.backends.sqlite3", sqlite_options())],
)
def test_sqlite_options_set_synchronous_full(
    django_db_blocker, monkeypatch, tmp_path, engine, options
):
    monkeypatch.setitem(SETTINGS, "ENGINE", engine)

    with django_db_blocker.unblock(), database("new", str(tmp_path / "new"), **options) as new:
        assert execute(new, "PRAGMA synchronous") == [(2,)]
        assert execute(new, "PRAGMA fullfsync") == [(1,)]
        assert execute(new, "PRAGMA journal_mode") == [("wal",)]


@pytest.mark.sqlite_only("has a write-ahead log")
@pytest.mark.parametrize("is_in_memory", [False, True])
def test_database_without_a_log_file_has_an_empty_log(
    django_db_blocker, monkeypatch, tmp_path, is_in_memory
):
    monkeypatch.setitem(SETTINGS, "ENGINE", "django.db.backends.sqlite3")
    name = ":memory:" if is_in_memory else str(tmp_path.resolve() / "new")

    with django_db_blocker.unblock(), database("new", name) as new:
        execute(new, "CREATE TABLE numbers (number)")

        assert (location_of("new").address, wal_bytes("new")) == (name, 0)


@pytest.mark.postgresql_only("has a host")
def test_location_without_a_host_is_the_name_of_the_database(db, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setitem(connection.settings_dict, "HOST", "")

        assert storage("default").location == connection.settings_dict["NAME"]


@pytest.mark.parametrize(("live_per_dead", "reports"), [(0, 1), (100, 0)])
def test_dead_rows_are_reported_only_if_they_are_a_large_share(live_per_dead, reports):
    dead = MANY_DEAD_ROWS + 1
    facts = SimpleNamespace(dead_rows=dead, live_rows=dead * live_per_dead)
    survey = SimpleNamespace(database=DatabaseServer(location="shop", size=0, facts=facts))

    assert len(list(dead_rows(survey))) == reports
