"""The upgrade of a SQLite file of format 1: before it, during it, and when it must not run."""

import io
import json
import os
import shlex
import signal
import subprocess
import sys
from dataclasses import asdict
from itertools import chain, repeat
from types import SimpleNamespace

import pytest
from django.core.checks import run_checks
from django.core.management import CommandError, call_command
from django.db import IntegrityError, connections

from django_mqlite import MigrationRequired, MqliteError, enqueue, publish, timing
from django_mqlite.management.cli import SUBCOMMANDS
from django_mqlite.migrations import _0002_format_1
from django_mqlite.models import Message, Queue
from django_mqlite.transactions.schema_check import needs_migration
from django_mqlite.utils.process_identity import this_process
from tests.releases.releases import contents, environment_for
from tests.support.schema import golden, schema_of
from tests.support.source import ROOT
from tests.support.workers import ALIAS

pytestmark = [pytest.mark.rule("11.5"), pytest.mark.sqlite_only("format 1 had only SQLite")]

RUN_MIGRATE = (
    "The queue's tables in database 'worker' are from an earlier release of django-mqlite. "
    "Run `manage.py migrate --database worker`."
)


def snapshot():
    return schema_of(connections[ALIAS]), contents()


def run(database, *statements):
    with database.other_program() as other:
        other.executescript(";".join(statements))


def add_messages(database, count):
    numbers = f"WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count})"
    run(
        database,
        f"{numbers} INSERT INTO mqlite_messages (queue, enqueued_at, line, blocked, body)"
        " SELECT 'groups', 1, 'line ' || (i % 7), 1, zeroblob(1000) FROM n",
    )


def register_worker(database, *, settled):
    """Write the record of a worker as format 1 did; it names this process."""
    process = asdict(this_process())
    record = {"process_started_at": process.pop("started_at"), **process}
    record |= {"queues": ["jobs"], "slots": 4, "in_flight": 0, "started_at": 1, "reaps": True}
    with database.other_program() as other:
        other.execute(
            "INSERT INTO mqlite_meta VALUES ('worker:old:1:ab', ?, ?)",
            [json.dumps(record | {"settled": settled}), timing.now_ms()],
        )


COMMANDS = [
    *(command.example for name, command in SUBCOMMANDS.items() if name not in ("backup", "move")),
    *("runworker", "runreaper", "runbroker"),
]


@pytest.mark.parametrize("command", COMMANDS)
def test_command_says_to_run_migrate(format_1, command):
    before, output = snapshot(), io.StringIO()

    with pytest.raises(CommandError) as caught:
        call_command(*shlex.split(command), stdout=output, stderr=output)

    assert (str(caught.value), output.getvalue()) == (RUN_MIGRATE, "")
    assert snapshot() == before


def test_operations_raise_until_migrate_has_run(format_1, migrate):
    for operation in (lambda: enqueue("jobs", 1), lambda: Message.objects.claim("jobs")):
        with pytest.raises(MigrationRequired) as caught:
            operation()
        assert (str(caught.value), caught.value.database) == (RUN_MIGRATE, ALIAS)

    migrate()

    assert enqueue("jobs", 1).pk


def test_checks_only_warn_to_run_migrate(format_1, migrate):
    def reported():
        messages = run_checks(tags=["mqlite"], databases=[ALIAS])
        return [(message.id, message.msg) for message in messages if message.id != "mqlite.W001"]

    assert reported() == [("mqlite.W020", RUN_MIGRATE)]
    migrate()
    for app in ("mqlite_workflows", "mqlite_celery"):
        call_command("migrate", app, database=ALIAS, verbosity=0)
    assert reported() == []


def test_backup_works_before_migrate(format_1):
    call_command(
        "mqlite", "backup", format_1.file("backup"), "--database", ALIAS, stdout=io.StringIO()
    )

    with format_1.other_program() as other:
        other.execute("ATTACH ? AS backup", [format_1.file("backup")])
        (count,) = other.execute("SELECT count(*) FROM backup.mqlite_messages").fetchone()
    assert count == len(contents()["mqlite_messages"]) > 0


def test_migrating_another_app_leaves_the_file_in_format_1(format_1):
    before = snapshot()

    call_command("migrate", "sessions", database=ALIAS, verbosity=0)

    assert snapshot() == before


def test_counts_of_a_killed_worker_are_kept(format_1, migrate, clock):
    register_worker(format_1, settled={"once": [[clock.ms // 60_000, 10, 20]]})

    migrate()

    (once,) = [queue for queue in Queue.objects.overview() if queue.stats.queue == "once"]
    assert (once.completed, once.failed) == (12, 20)


def test_large_file_shows_progress_and_does_not_double(format_1, migrate, monkeypatch):
    add_messages(format_1, 5_000)
    rows = sum(map(len, contents().values()))
    pages = format_1.scalar("PRAGMA page_count")
    lines = "SELECT id, blocked FROM mqlite_messages ORDER BY id"
    before = format_1.rows(lines)
    monkeypatch.setattr(_0002_format_1, "REPORT_EVERY", 0)
    output = io.StringIO()

    migrate(verbosity=1, stdout=output)

    progress = [line.strip() for line in output.getvalue().splitlines() if " rows (" in line]
    assert f"2,013 of {rows:,} rows (40%)" in progress
    assert progress[-1] == f"{rows:,} of {rows:,} rows (100%) OK"
    assert format_1.rows(lines) == before
    assert format_1.scalar("PRAGMA page_count") < 1.3 * pages


def test_progress_that_has_begun_ends_with_all_rows(format_1, migrate, monkeypatch):
    seconds = chain([0], repeat(_0002_format_1.REPORT_EVERY))
    monkeypatch.setattr(_0002_format_1, "time", SimpleNamespace(monotonic=seconds.__next__))
    output = io.StringIO()

    migrate(verbosity=1, stdout=output)

    assert output.getvalue().count(" rows (") == 2
    assert " rows (100%) OK\n  Applying django_mqlite.0003" in output.getvalue()


@pytest.mark.parametrize(
    ("body", "declared", "stored", "text"),
    [
        ("é".encode(), "text/plain; charset=iso-8859-1", "text/plain; charset=utf-8", "é"),
        ("é".encode(), 'TEXT/csv;Charset="none"; a=b', 'TEXT/csv;Charset="utf-8"; a=b', "é"),
        (b"ab", "text/plain; charset=utf-16", "text/plain; charset=utf-8", "ab"),
        (b"ab", "text/plain; charset=ascii", "text/plain; charset=ascii", "ab"),
        (b"\xe9", "text/plain; charset=latin-1", "text/plain; charset=latin-1", "é"),
    ],
)
def test_text_with_a_declared_charset_keeps_its_value(
    format_1, migrate, body, declared, stored, text
):
    with format_1.other_program() as other:
        other.execute(
            "UPDATE mqlite_messages SET body = ?, content_type = ? WHERE id = 13", [body, declared]
        )

    migrate()

    message = Message.objects.get(pk=13)
    assert (message.data, message.content_type, bytes(message.body)) == (text, stored, body)


def test_stored_filter_can_reuse_a_variable_in_a_loop(format_1, migrate):
    expression = 'subject != "" && subject_parts.exists(subject, subject == "paid")'
    run(format_1, f"UPDATE mqlite_subscriptions SET filter = '{expression}'")

    migrate()

    assert len(publish("orders", None, subject="order.paid")) == 3


def test_verbosity_0_shows_no_progress(format_1, migrate, monkeypatch):
    monkeypatch.setattr(_0002_format_1, "REPORT_EVERY", 0)
    output = io.StringIO()

    migrate(stdout=output)

    assert (output.getvalue(), needs_migration(connections[ALIAS])) == ("", False)


def test_objects_of_the_project_are_kept(format_1, migrate):
    run(
        format_1,
        "CREATE TABLE shop_order (message INTEGER REFERENCES mqlite_messages (id))",
        "INSERT INTO shop_order VALUES (7)",
        "CREATE VIEW shop_depth AS SELECT count(*) FROM mqlite_messages",
        'CREATE INDEX "shop replies" ON mqlite_messages (reply_to)',
        "CREATE TRIGGER shop_audit AFTER DELETE ON mqlite_messages"
        " BEGIN DELETE FROM shop_order; END",
    )
    objects = "SELECT name, sql FROM sqlite_master WHERE name LIKE 'shop%' ORDER BY name"
    before = format_1.rows(objects), format_1.rows("SELECT * FROM shop_depth, shop_order")

    migrate()

    assert (format_1.rows(objects), format_1.rows("SELECT * FROM shop_depth, shop_order")) == before
    with pytest.raises(IntegrityError):
        format_1.rows("INSERT INTO shop_order VALUES (999)")


@pytest.mark.parametrize("definition", ["TEXT", "TEXT AS (upper(key))"])
def test_column_of_the_project_stops_the_upgrade(format_1, migrate, definition):
    run(format_1, f"ALTER TABLE mqlite_meta ADD COLUMN note {definition}")
    before = snapshot()

    with pytest.raises(MqliteError, match=r"mqlite_meta has columns .* not create: note\."):
        migrate()

    assert snapshot() == before


def test_times_that_format_2_refuses_move_to_its_limits(format_1, migrate):
    run(format_1, "UPDATE mqlite_messages SET enqueued_at = -1, visible_at = 1 << 60")

    migrate()

    times = format_1.rows("SELECT DISTINCT enqueued_at, visible_at FROM mqlite_messages")
    assert times == [(0, 253_402_300_799_999)]


def test_upgrade_can_be_repeated_after_a_faked_migration(format_1, migrate):
    migrate(fake=True)
    assert needs_migration(connections[ALIAS])

    call_command("migrate", "django_mqlite", "0001", database=ALIAS, verbosity=0)
    migrate()

    assert not needs_migration(connections[ALIAS])


@pytest.mark.parametrize(
    ("statement", "is_upgraded"),
    [
        pytest.param("ALTER TABLE mqlite_messages RENAME", False, marks=pytest.mark.exhaustive),
        ("DELETE FROM old_mqlite_messages", False),
        pytest.param("CREATE TRIGGER", False, marks=pytest.mark.exhaustive),
        ("PRAGMA foreign_key_check", False),  # Django's last statement before the commit
        ("PRAGMA foreign_keys = ON", True),  # and its first after it
    ],
)
def test_killed_migrate_leaves_a_whole_file(
    subprocesses, format_1, migrate, statement, is_upgraded
):
    add_messages(format_1, 1_500)
    before = snapshot()
    command = [sys.executable, "-m", "tests.releases.killed_migrate", statement]

    killed = subprocess.run(command, cwd=ROOT, env=os.environ | environment_for(), check=False)

    assert killed.returncode == -signal.SIGKILL
    assert format_1.is_sound()
    assert (snapshot() != before) == is_upgraded
    assert format_1.scalar("SELECT count(*) FROM django_migrations") == 1 + is_upgraded
    migrate()
    schema, tables = snapshot()
    assert schema == golden(connections[ALIAS]).read_text(encoding="utf-8")
    assert len(tables["mqlite_messages"]) == len(before[1]["mqlite_messages"])
