"""The functions of migration 0005: missing, reversed, overloaded, dumped and in another schema."""

import subprocess

import pytest
from django.core.management import CommandError, call_command
from django.db import connection

from django_mqlite import enqueue
from django_mqlite.exceptions import MigrationRequired
from django_mqlite.models import Message, Queue
from django_mqlite.transactions import schema_check
from example_project.postgresql import find_binaries
from tests.store.postgresql.round_trips import round_trip, states
from tests.support import postgresql
from tests.support.engines import execute
from tests.support.schema import golden, schema_of
from tests.support.transactions import forget_checked_databases

pytestmark = pytest.mark.postgresql_only("SQLite has no stored functions")

BEFORE = "0004_task_permissions"


@pytest.fixture
def migrate(transactional_db, monkeypatch):
    """Migrate the package as another process would; restore the schema after the test."""

    def migrate(*target):
        forget_checked_databases(monkeypatch)
        call_command("migrate", "django_mqlite", *target, verbosity=0)

    yield migrate
    call_command("migrate", verbosity=0)


def test_reversal_keeps_the_messages_and_requires_migrate_again(queue, migrate):
    enqueue("jobs", None)

    migrate(BEFORE)
    for operation in (lambda: enqueue("jobs", None), round_trip):
        with pytest.raises(MigrationRequired):
            operation()
    migrate()

    assert len(round_trip()[1]) == 1


def test_migration_of_lists_changes_and_restores_only_functions(migrate):
    migrate("0012")
    migrate("0013")
    before = schema_of(connection)

    migrate("0014")
    assert schema_of(connection) != before
    migrate("0013")

    assert schema_of(connection) == before


def test_doctor_names_a_missing_function_and_migrating_again_restores_it(queue, migrate, capsys):
    execute(connection, "DROP FUNCTION mqlite_complete")

    with pytest.raises((CommandError, SystemExit)):
        call_command("mqlite", "doctor")
    migrate(BEFORE)
    migrate()

    assert "function mqlite_complete is missing" in capsys.readouterr().out
    assert schema_of(connection) == golden(connection).read_text(encoding="utf-8")


def test_migrating_after_a_drop_of_only_the_tables_restores_the_schema(migrate):
    tables = [name for name in connection.introspection.table_names() if name.startswith("mqlite_")]
    execute(connection, f"DROP TABLE {', '.join(tables)} CASCADE")
    execute(connection, "DELETE FROM django_migrations WHERE app ~ 'mqlite'")

    call_command("migrate", verbosity=0)

    for app in (None, "workflows", "celery"):
        assert schema_of(connection, app) == golden(connection, app).read_text(encoding="utf-8")


def test_overload_of_a_later_release_requires_no_migration(db):
    execute(connection, "CREATE FUNCTION mqlite_enqueue(later TEXT) RETURNS TEXT RETURN later")

    assert not schema_check.needs_migration(connection)


def test_only_one_version_of_each_function_remains(db):
    sql = "SELECT proname FROM pg_proc WHERE proname ~ '^mqlite_' GROUP BY 1 HAVING count(*) > 1"

    assert execute(connection, sql) == []


def test_later_release_may_drop_the_unused_functions(db):
    execute(connection, "DROP FUNCTION mqlite_lines_in_use, mqlite_next_turns")

    assert schema_check.schema_differences(connection) == []
    assert schema_check.missing_app_routine(connection) is None


def test_functions_use_the_tables_on_the_search_path(queue, migrate):
    enqueue("jobs", "public")
    (public,) = round_trip()[1]
    migrations = schema_check.package_migrations("django_mqlite")
    execute(connection, "CREATE SCHEMA other; SET search_path = other")
    try:
        for statement in schema_check._statements("postgresql", migrations):
            execute(connection, statement)
        Queue.objects.create_queue("jobs")
        enqueue("jobs", "other")
        (other,) = round_trip()[1]
        assert (other.data, round_trip([public, other])[0]) == ("other", [False, True])
    finally:
        execute(connection, "RESET search_path; DROP SCHEMA other CASCADE")

    assert (round_trip([public])[0], states()) == ([True], [])


@pytest.mark.exhaustive
def test_dump_can_be_restored_over_the_tables(queue, migrate, subprocesses):
    binaries, name = find_binaries(), connection.settings_dict["NAME"]
    login = [f"--host={postgresql.socket_directory()}", "--username=mqlite", f"--dbname={name}"]
    enqueue("jobs", 1)
    claimed = round_trip()[1]

    dump = subprocess.check_output([binaries / "pg_dump", *login, "--format=custom"])
    restore = [binaries / "pg_restore", *login, "--clean", "--exit-on-error"]
    subprocess.run(restore, input=dump, check=True)
    enqueue("jobs", 2)

    assert round_trip(claimed) == ([True], [Message.objects.get(pk=2)])
    # A restore parses each constraint again, which flattens `(a AND b) AND c`.
    between = "(key_rate_period_ms >= 0) AND (key_rate_period_ms <= '31622400000'::bigint)"
    pinned = golden(connection).read_text(encoding="utf-8")
    assert schema_of(connection) == pinned.replace(f"({between})", between)
    migrate(BEFORE)  # the fixture then restores the pinned form for other tests
