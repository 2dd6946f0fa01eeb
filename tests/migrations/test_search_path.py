"""The triggers work with any search_path, including the empty one of a dump."""

import subprocess

import pytest
from django.core.management import call_command

from django_mqlite.models import Message
from example_project.postgresql import find_binaries
from tests.releases.releases import FORMAT_3, contents, restored
from tests.support import postgresql
from tests.support.workers import ALIAS, WorkerRouter

pytestmark = pytest.mark.postgresql_only("SQLite has no schemas")


@pytest.fixture
def filled(settings, django_db_blocker, tmp_path, clock):
    """A migrated database with groups, limit keys, workflows and a chord."""
    settings.DATABASE_ROUTERS = [WorkerRouter()]
    with django_db_blocker.unblock(), restored(FORMAT_3, tmp_path) as database:
        for app in ("django_mqlite", "mqlite_workflows", "mqlite_celery"):
            call_command("migrate", app, database=ALIAS, verbosity=0)
        yield database


def run(database, program, *arguments, dump=None):
    login = [f"--host={postgresql.socket_directory()}", "-Umqlite", f"--dbname={database.name}"]
    return subprocess.check_output([find_binaries() / program, *login, *arguments], input=dump)


def rows_by_table():
    return {table: sorted(rows, key=repr) for table, rows in contents().items()}


def complete_all(queue):
    while claimed := Message.objects.claim(queue):
        claimed[0].complete()
        yield claimed[0].data


PSQL = ("psql", "--no-psqlrc", "--set=ON_ERROR_STOP=1")


@pytest.mark.parametrize(
    ("option", "restore"),
    [("--format=plain", PSQL), ("--inserts", PSQL), ("--format=custom", ("pg_restore",))],
    ids=["COPY", "INSERT", "pg_restore"],
)
def test_data_only_dump_restores_every_row_unchanged(subprocesses, filled, option, restore):
    filled.rows("CLUSTER mqlite_messages USING mqlite_messages_pkey")  # one head is not the first
    dumped = rows_by_table()
    dump = run(filled, "pg_dump", "--data-only", "--table=mqlite_*", option)
    filled.rows(f"TRUNCATE {', '.join(dumped)} RESTART IDENTITY")

    run(filled, *restore, dump=dump)

    assert rows_by_table() == dumped
    assert filled.enqueue("strict", 3).pk > max(row["id"] for row in dumped["mqlite_messages"])
    assert list(complete_all("strict")) == [0, 1, 2, 3]
    assert list(complete_all("customers")) == ["b1", "b2"]  # the other key has no free slot


INSERT = """
    INSERT INTO {0} (id, queue, line, blocked, turn, enqueued_at, body)
    VALUES (901, 'groups', 'new', true, NULL, 1, ''), (902, 'customers', NULL, false, 0, 1, '')
"""
DEAD_LETTER = """
    UPDATE {0} SET state = 'dead_lettered', dead_letter_reason = 'Broken', lock_token = NULL,
                   errors = '[]'
     WHERE NOT blocked AND finished_at = 0
"""
REDRIVE = """
    UPDATE {0} SET state = 'active', blocked = line IS NOT NULL
     WHERE state = 'dead_lettered' AND finished_at = 0
"""
DELETE = "DELETE FROM {0} WHERE NOT blocked"

SCHEMA = '"Renamed, later"'


def effects_of(database, statements, path):
    """Return the rows after the statements have run with this search_path, and undo them."""
    database.rows(f"SAVEPOINT before; SET search_path = {path}")
    own_path = database.scalar("SHOW search_path")
    for statement in statements:
        database.rows(statement.format(f"{SCHEMA}.mqlite_messages"))
    assert database.scalar("SHOW search_path") == own_path
    database.rows(f"SET search_path = {SCHEMA}")
    rows = rows_by_table()
    database.rows("ROLLBACK TO before")
    return rows


@pytest.mark.parametrize("path", ["''", "other"])
def test_triggers_use_the_schema_of_their_table(filled, path):
    filled.rows(f"ALTER SCHEMA public RENAME TO {SCHEMA}; CREATE SCHEMA other")
    filled.rows(f"CREATE TABLE other.mqlite_messages (LIKE {SCHEMA}.mqlite_messages)")
    cases = [[DELETE], [DEAD_LETTER], [DEAD_LETTER, REDRIVE], [DEAD_LETTER, DELETE]]
    if path == "other":
        cases.append([INSERT])
    filled.close()  # the next session compiles the functions with this path

    with filled.transaction():
        for statements in cases:
            assert effects_of(filled, statements, path) == effects_of(filled, statements, SCHEMA)
        unprotected = filled.rows("""
            SELECT proname FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid
             WHERE NOT tgisinternal AND position('TG_TABLE_SCHEMA' IN prosrc) = 0
        """)

    assert unprotected == []
