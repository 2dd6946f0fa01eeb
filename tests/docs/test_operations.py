"""Run the recipes for operators on a database with messages in every state, runs and a chord."""

import re
import shlex
import subprocess
from io import StringIO

import pytest
from django.core.management import call_command
from django.db import connections

from django_mqlite import enqueue
from django_mqlite.models import AccessKey, Message, Queue, Schedule, Subscription
from django_mqlite.testing import drain
from example_project.postgresql import find_binaries
from tests.releases.releases import FORMAT_2, FORMAT_3, contents, environment_for, restored
from tests.support import postgresql
from tests.support.pages import block_of, blocks_of, calls_of, statements_of
from tests.support.source import ROOT
from tests.support.workers import ALIAS, WorkerRouter, at_alias

APPS = ("django_mqlite", "mqlite_workflows", "mqlite_celery")


@pytest.fixture
def routed(settings, django_db_blocker, clock):
    settings.DATABASE_ROUTERS = [WorkerRouter()]
    with django_db_blocker.unblock():
        yield


@pytest.fixture
def filled(routed, tmp_path):
    with restored(FORMAT_3, tmp_path) as database:
        for app in APPS:
            call_command("migrate", app, database=ALIAS, verbosity=0)
        yield database


def execute(statements: list[str]) -> None:
    with connections[ALIAS].cursor() as cursor:
        for statement in statements:
            cursor.execute(statement)


def manage(page: str, pattern: str, *more: str) -> str:
    """Run the page's only `manage.py` command that matches the pattern; return its output."""
    blocks = blocks_of(ROOT / "docs" / page)
    commands = [call.command for block in blocks for call in calls_of(block)]
    (command,) = [command for command in commands if re.search(pattern, command)]
    output = StringIO()
    call_command(*shlex.split(command)[2:], *more, stdout=output)
    return output.getvalue()


def clear_copy() -> None:
    manage(
        "staging.md", "clear-copy", "--force", "--yes"
    )  # the release has recorded no fingerprint


def test_cleared_copy_runs_nothing_of_production(filled, clock):
    Schedule.objects.create_schedule("of-a-customer", every=60, queue="jobs", data=1)
    assert len(set(Message.objects.values_list("state", flat=True))) == 6
    kept = (Queue.objects.count(), Subscription.objects.count())

    clear_copy()

    assert {table for table, rows in contents().items() if rows} <= {
        "mqlite_celery", "mqlite_meta", "mqlite_queues", "mqlite_subscriptions",
    }  # fmt: skip
    assert filled.rows("SELECT key FROM mqlite_meta ORDER BY key") == [("home",), ("schema",)]
    assert filled.rows("SELECT kind FROM mqlite_celery WHERE kind <> 'queue'") == []
    assert (Queue.objects.count(), Subscription.objects.count()) == kept
    assert not AccessKey.objects.exists()
    clock.advance(86_400)
    assert drain(*Queue.objects.values_list("name", flat=True), schedules=True) == []
    assert not Message.objects.exists()


def test_cleared_copy_delivers_new_messages_of_busy_groups_and_keys(filled):
    clear_copy()

    sent = [enqueue("strict", 1), enqueue("customers", 2, limit_key="a")]

    assert [Message.objects.claim(message.queue)[0] for message in sent] == sent


def test_declared_schedule_can_be_paused_before_a_worker_starts(filled, settings, clock):
    settings.MQLITE = {"SCHEDULES": {"report": {"every": 60, "queue": "ticks"}}}
    clear_copy()

    call_command("mqlite", "schedules", "report", "pause", stdout=StringIO())

    drain(schedules=True)
    clock.advance(120)
    drain(schedules=True)
    assert not Message.objects.exists()
    assert Schedule.objects.status("report").paused


def objects_of_the_queue(database) -> list[tuple]:
    if connections[ALIAS].vendor == "sqlite":
        return database.rows("SELECT name FROM sqlite_master WHERE instr(name, 'mqlite')")
    return database.rows(
        "SELECT relname FROM pg_class WHERE relname ~ 'mqlite'"
        " UNION SELECT proname FROM pg_proc WHERE proname ~ 'mqlite'"
    )


def test_uninstalling_drops_everything_of_the_queue_and_nothing_else(filled):
    execute(["CREATE TABLE orders (id integer)", "INSERT INTO orders VALUES (17)"])

    plan = manage("installation.md", "zero --plan", f"--database={ALIAS}")
    assert objects_of_the_queue(filled)
    manage("installation.md", "zero$", f"--database={ALIAS}")

    assert set(re.findall(r"^(\w+)\.\d{4}", plan, re.MULTILINE)) == set(APPS)
    assert objects_of_the_queue(filled) == []
    assert filled.rows("SELECT id FROM orders") == [(17,)]


def sorted_contents() -> dict[str, list[dict]]:
    return {table: sorted(rows, key=repr) for table, rows in contents().items()}


@pytest.mark.postgresql_only("the recipe uses pg_dump")
def test_restored_dump_has_every_row_and_delivers_messages(subprocesses, routed, tmp_path):
    copy = "shop_restored"
    environment = {"PGHOST": postgresql.socket_directory(), "PGUSER": "mqlite"}
    blocks = [block_of("postgresql.md", "console", name) for name in ("pg_dump", "pg_restore")]
    with restored(FORMAT_3, tmp_path) as database:
        call_command("migrate", database=ALIAS, verbosity=0)
        dumped = sorted_contents()
        for call in [call for block in blocks for call in calls_of(block)]:
            program, *words = [database.name if w == "shop" else w for w in call.command.split()]
            subprocess.check_call(
                [find_binaries() / program, *words], cwd=tmp_path, env=environment
            )

    try:
        with at_alias(copy, tmp_path):
            assert sorted_contents() == dumped
            assert enqueue("jobs", 1).pk > max(row["id"] for row in dumped["mqlite_messages"])
            assert [message.data for message in Message.objects.claim("strict", limit=9)] == [0]
    finally:
        postgresql.drop_database(copy)


@pytest.fixture
def granted(routed, tmp_path):
    """A database that was migrated after the grants. Other roles cannot call its functions."""
    with restored(FORMAT_2, tmp_path) as database:
        execute([
            "CREATE ROLE shop_app LOGIN",
            "REVOKE ALL ON SCHEMA public FROM PUBLIC",
            "REVOKE ALL ON ALL FUNCTIONS IN SCHEMA public FROM PUBLIC",
            "ALTER DEFAULT PRIVILEGES REVOKE ALL ON FUNCTIONS FROM PUBLIC",
        ])  # fmt: skip
        try:
            execute(statements_of(block_of("reference/databases.md", "postgresql")))
            call_command("migrate", database=ALIAS, verbosity=0)
            yield database
        finally:
            database.end_workers()
            execute(["RESET ROLE", "DROP OWNED BY shop_app", "DROP ROLE shop_app"])


@pytest.mark.postgresql_only("SQLite has no roles")
def test_granted_role_enqueues_and_runs_a_worker(subprocesses, granted, monkeypatch):
    monkeypatch.setitem(connections.settings[ALIAS], "USER", "shop_app")
    environment = environment_for()
    execute(["SET ROLE shop_app"])
    message = enqueue("jobs", 1, group_id="new", unique_key="new")

    worker = granted.run("runworker", "--burst", "--queues=jobs", **environment)

    assert worker.ended_well(), worker.output
    assert granted.state(message) == "completed"
    assert Message.objects.explain(message.pk + 99).code == "never_enqueued"  # reads the sequence
    assert "permission denied" not in worker.output
    assert granted.rows("SELECT count(*) FROM mqlite_steps") == [(0,)]
