"""Migrations 0006 and 0007 on a database of format 2: before them, during them and in reverse."""

import io
import os
import signal
import subprocess
import sys

import pytest
from django.core.checks import run_checks
from django.core.management import CommandError, call_command
from django.db import IntegrityError, connections

from django_mqlite import MigrationRequired, enqueue, enqueue_many
from django_mqlite.models import Message, Queue
from django_mqlite.queue.upkeep.sweeps import activate_due
from tests.releases.releases import contents, environment_for, restored
from tests.support.operations import claim_ids
from tests.support.schema import golden, schema_of
from tests.support.source import ROOT
from tests.support.workers import ALIAS

pytestmark = pytest.mark.rule("11.4")


@pytest.fixture
def format_2(routed, tmp_path):
    with restored("51480c5", tmp_path) as database:
        yield database


def migrate_to(name):
    call_command("migrate", "django_mqlite", name, database=ALIAS, verbosity=0)


def has_current_schema():
    connection = connections[ALIAS]
    return schema_of(connection) == golden(connection).read_text(encoding="utf-8")


def test_everything_asks_for_migrate_until_the_last_migration(format_2):
    migrate_to("0006")

    with pytest.raises(MigrationRequired):
        enqueue("jobs", 1)
    with pytest.raises(CommandError, match=r"Run `manage.py migrate --database worker`\.$"):
        call_command("mqlite", "stats")
    (warning,) = [m for m in run_checks(tags=["mqlite"], databases=[ALIAS]) if "migrate" in m.msg]
    assert warning.id == "mqlite.W020"
    assert warning.hint.startswith("Stop the workers, run `manage.py migrate`")


@pytest.mark.sqlite_only("PostgreSQL has its own backups")
def test_backup_works_before_migrate(format_2):
    call_command(
        "mqlite", "backup", format_2.file("backup"), "--database", ALIAS, stdout=io.StringIO()
    )

    with format_2.other_program() as other:
        other.execute("ATTACH ? AS backup", [format_2.file("backup")])
        (count,) = other.execute("SELECT count(*) FROM backup.mqlite_messages").fetchone()
    assert count == len(contents()["mqlite_messages"]) > 0


def test_migrate_without_migrations_upgrades_existing_tables(format_2, settings):
    settings.MIGRATION_MODULES = dict.fromkeys(
        ["django_mqlite", "mqlite_workflows", "mqlite_celery"]
    )

    call_command("migrate", "sessions", database=ALIAS, verbosity=0)

    Queue.objects.create_queue("keys", max_in_flight_per_key=1)
    first, _ = enqueue_many("keys", [1, 2], limit_key="a")
    assert claim_ids("keys") == [first.pk]


def test_reversal_restores_the_schema_and_keeps_waiting_messages(format_2, migrate, clock):
    migrate_to("0005")
    schema = schema_of(connections[ALIAS])
    migrate()
    Queue.objects.create_queue("keys", rate_per_key="1/s")
    ids = [message.pk for message in enqueue_many("keys", range(3), limit_key="a")]
    ids += [enqueue("keys", 3, unique_key="k", debounce=1).pk]
    assert claim_ids("keys") == ids[:1]
    ids += [enqueue("keys", 4, limit_key="b", delay=1).pk]
    Message.objects.run_now(ids[-1])  # marks its key dirty

    migrate_to("0005")
    assert schema_of(connections[ALIAS]) == schema
    assert not format_2.rows("SELECT * FROM mqlite_dedup WHERE substr(key, 1, 5) = 'turn:'")
    migrate()

    clock.advance(1)
    activate_due(ALIAS, limit=100)
    assert claim_ids("keys") == ids[1:]


@pytest.mark.sqlite_only("PostgreSQL cannot store such rows")
def test_rows_that_violate_a_check_do_not_stop_migrate(format_2, migrate):
    damage = "UPDATE mqlite_messages SET properties = '{'"
    with format_2.other_program() as other:
        other.executescript(
            f"PRAGMA ignore_check_constraints = ON; {damage};"
            "UPDATE mqlite_queues SET max_in_flight = -1"
        )

    migrate()

    assert has_current_schema()
    with pytest.raises(IntegrityError):
        format_2.rows(damage)


@pytest.mark.sqlite_only("only SQLite has DEFERRED transactions")
def test_deferred_migration_does_not_read_before_it_has_the_write_lock(format_2, migrate):
    migrate_to("0005")
    connection, commits = connections[ALIAS], []
    connection.transaction_mode = "DEFERRED"

    def commit_first(execute, sql, *arguments):
        if sql.startswith("ALTER TABLE") and ("per_key" in sql or "limit_key" in sql):
            with format_2.other_program() as other:
                commits.append(other.executescript("UPDATE mqlite_queues SET paused = 1 - paused"))
        return execute(sql, *arguments)

    with connection.execute_wrapper(commit_first):
        migrate()

    assert (len(commits), has_current_schema()) == (2, True)


@pytest.mark.exhaustive
@pytest.mark.sqlite_only("the server rolls back")
@pytest.mark.parametrize(
    "statement", ["ALTER TABLE mqlite_queues", "ALTER TABLE mqlite_messages", "CREATE TRIGGER"]
)
def test_killed_migrate_can_be_repeated(subprocesses, format_2, migrate, statement):
    command = [sys.executable, "-m", "tests.releases.killed_migrate", statement]
    messages = contents()["mqlite_messages"]

    killed = subprocess.run(command, cwd=ROOT, env=os.environ | environment_for(), check=False)

    assert killed.returncode == -signal.SIGKILL
    assert contents()["mqlite_messages"] == messages
    migrate()
    assert has_current_schema()
