"""System checks of PostgreSQL."""

from contextlib import nullcontext, suppress
from io import StringIO
from types import SimpleNamespace

import pytest
from django.core.checks import run_checks
from django.core.management import CommandError, call_command
from django.db import connections
from django.db.backends.postgresql.psycopg_any import IsolationLevel

from django_mqlite.checks.postgresql import check_pools, checking_threads
from django_mqlite.store.database.storage import PostgreSQLStorage
from tests.support.engines import execute
from tests.support.waiting import wait_until
from tests.support.workers import ALIAS

pytestmark = pytest.mark.postgresql_only("the checks are about PostgreSQL")

SESSIONS = "SELECT 1 FROM pg_stat_activity WHERE datname = %s"


def ids(databases=()) -> list[str]:
    """Return the ids of the checks of the server and its configuration."""
    messages = run_checks(tags=["mqlite"], databases=databases)
    return sorted(str(message.id) for message in messages)


@pytest.fixture
def reported(monkeypatch):
    """Change the facts that the server reports."""
    facts = PostgreSQLStorage.facts

    def change(**values) -> None:
        values = {"fsync": True, "synchronous_commit": "on"} | values
        monkeypatch.setattr(PostgreSQLStorage, "facts", lambda self: facts(self)._replace(**values))

    return change


@pytest.mark.parametrize(
    ("facts", "id"),
    [
        ({}, None),
        ({"isolation": "repeatable read"}, "mqlite.E016"),
        ({"isolation": "serializable"}, "mqlite.E016"),
        ({"fsync": False}, "mqlite.W008"),
        ({"synchronous_commit": "off"}, "mqlite.W008"),
        ({"synchronous_commit": "local"}, None),
    ],
)
def test_setting_of_the_server_is_checked(db, reported, facts, id):
    reported(**facts)

    assert ids(["default"]) == ([id] if id else [])
    assert ids([]) == []


@pytest.mark.parametrize(("commit", "warnings"), [("on", []), ("off", ["mqlite.W008"])])
def test_neon_needs_no_fsync(db, reported, commit, warnings):
    reported(fsync=False, synchronous_commit=commit)
    execute(connections["default"], "SET LOCAL neon.timeline_id = 'b93d7329'")

    assert ids(["default"]) == warnings


@pytest.mark.parametrize(
    ("configured", "default", "id"),
    [
        (IsolationLevel.SERIALIZABLE, "read committed", "mqlite.E016"),
        (IsolationLevel.READ_COMMITTED, "serializable", None),
    ],
)
def test_isolation_level_of_the_options_overrides_the_default(
    db, reported, monkeypatch, configured, default, id
):
    reported(isolation=default)
    options = connections["default"].settings_dict["OPTIONS"]
    monkeypatch.setitem(options, "isolation_level", configured)

    assert ids(["default"]) == ([id] if id else [])


@pytest.mark.parametrize(
    ("settings", "id"),
    [
        ({"PORT": "6432"}, "mqlite.W019"),
        ({"PORT": 6432}, "mqlite.W019"),
        ({"DISABLE_SERVER_SIDE_CURSORS": True}, "mqlite.W019"),
        ({"PORT": "5432"}, None),
    ],
)
def test_transaction_pooler_is_recognized_by_the_settings(monkeypatch, settings, id):
    for name, value in settings.items():
        monkeypatch.setitem(connections["default"].settings_dict, name, value)

    assert ids() == ([id] if id else [])


@pytest.mark.parametrize("listen", [False, {"PORT": 5432}])
def test_pooler_is_accepted_if_nobody_listens_through_it(monkeypatch, settings, listen):
    monkeypatch.setitem(connections["default"].settings_dict, "PORT", 6432)
    settings.MQLITE = {"LISTEN": listen}

    assert ids() == []


def test_listen_address_is_tried(db, reported, settings, tmp_path):
    reported()
    settings.MQLITE = {"LISTEN": {"HOST": connections["default"].settings_dict["HOST"]}}
    assert ids(["default"]) == []

    settings.MQLITE = {"LISTEN": {"HOST": str(tmp_path)}}

    assert ids(["default"]) == ["mqlite.W025"]


@pytest.mark.parametrize("listen", ["db.internal", {}, {"host": "db.internal"}, None])
def test_invalid_listen_setting_is_an_error(settings, listen):
    settings.MQLITE = {"LISTEN": listen}

    assert ids() == ["mqlite.E001"]


@pytest.mark.parametrize(
    ("pool", "threads", "warns"),
    [
        (True, None, True),
        (True, 4, False),
        ({"min_size": 8}, None, False),
        ({"min_size": 2, "max_size": 7}, None, True),
        ({"min_size": 2, "max_size": 8}, None, False),
        ({"max_size": 8}, 9, True),
        (False, None, False),
    ],
    ids=str,
)
def test_pool_needs_a_connection_for_each_thread(monkeypatch, pool, threads, warns):
    connections["default"].close()  # an earlier test's connection does not belong to a pool
    monkeypatch.setitem(connections["default"].settings_dict["OPTIONS"], "pool", pool)

    with checking_threads(threads) if threads else nullcontext():
        assert ids() == ["mqlite.W023"] * warns
        assert ["close_old_connections" in m.hint for m in check_pools()] == [True] * warns


@pytest.mark.parametrize(("threads", "warns"), [(5, False), (6, True)])
def test_gevent_pool_also_needs_the_workers_own_connections(monkeypatch, threads, warns):
    monkeypatch.setitem(connections["default"].settings_dict["OPTIONS"], "MAX_CONNS", 8)

    with checking_threads(threads):
        assert [message.id for message in check_pools()] == ["mqlite.W023"] * warns


def test_checks_open_no_pool_for_parallel_tests_to_inherit(transactional_db, reported, monkeypatch):
    reported(fsync=False)
    connection = connections["default"]
    connection.close()
    monkeypatch.setitem(connection.settings_dict["OPTIONS"], "pool", {"min_size": 0, "max_size": 8})
    try:
        assert ids(["default"]) == ["mqlite.W008"]
        assert connection.pool.closed
    finally:
        connection.close()
        connection.close_pool()
        connection.settings_dict["OPTIONS"]["pool"] = False  # before the tables are flushed


def test_psycopg2_is_an_error(monkeypatch):
    monkeypatch.setattr(
        connections["default"], "Database", SimpleNamespace(__version__="2.9.10 (dt dec pq3 ext)")
    )

    assert ids() == ["mqlite.E014"]


@pytest.mark.parametrize(
    ("role_limit", "database_limit", "kind", "warns"),
    [(1, 50, "role", True), (50, 1, "database", True), (20, -1, "role", False)],
)
def test_doctor_reports_the_connection_limit_of_the_role_or_the_database(
    transactional_db, database, role_limit, database_limit, kind, warns
):
    role, connection = f"limited_{database.name}", connections[ALIAS]
    database.rows(f"CREATE ROLE {role} LOGIN CONNECTION LIMIT {role_limit}")
    database.rows(f"GRANT ALL ON ALL TABLES IN SCHEMA public TO {role}")
    database.rows(f"ALTER DATABASE {database.name} CONNECTION LIMIT {database_limit}")
    assert PostgreSQLStorage(connection).facts().connection_limit is None  # of a superuser
    connection.close()
    connection.settings_dict["USER"] = role
    wait_until(lambda: not execute(connections["default"], SESSIONS, [database.name]), "its end")

    output = StringIO()
    with suppress(CommandError):
        call_command("mqlite", "doctor", "--quick", "--database", ALIAS, stdout=output)

    assert f"connections of the {kind}: 1 of {1 if warns else 20}" in output.getvalue()
    assert (f"1 of 1 connections of the {kind} are in use" in output.getvalue()) == warns
