"""The workflows app in a project: its migration, a missing table or trigger, routers and dumps."""

import re
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from django.core.checks import run_checks
from django.core.management import CommandError, call_command
from django.db import connection
from django.test import override_settings

from django_mqlite import MigrationRequired
from django_mqlite.models import Message, Queue
from django_mqlite.testing import drain
from django_mqlite.worker.claiming.startup import NotReady, check_writable
from django_mqlite.workflows import Call, batch, cancel, send
from django_mqlite.workflows.models import Step
from tests.integration.mqlite_command.calls import failed, mqlite
from tests.releases.project.flows import order, report
from tests.releases.project.tasks import add
from tests.support import engines
from tests.support.engines import execute
from tests.support.schema import golden, schema_of

APP = "mqlite_workflows"
TRIGGERS = {
    "sqlite": "SELECT name FROM sqlite_master WHERE type = 'trigger' AND sql LIKE '%mqlite_steps%'",
    "postgresql": "SELECT tgname FROM pg_trigger WHERE tgname LIKE 'mqlite_steps%'",
}


@pytest.fixture(autouse=True)
def _declare_queue(settings, clock):
    settings.MQLITE = {"QUEUES": {"default": {}}}


@pytest.fixture
def migrate(transactional_db):
    """Run `migrate`; restore the schema after the test."""

    def migrate(*target, **options):
        call_command("migrate", *target, verbosity=0, **options)

    Queue.objects.sync()
    yield migrate
    migrate()


def findings(alias="default"):
    messages = run_checks(tags=["mqlite"], databases=[alias])
    return {message.id: message.msg for message in messages if "mqlite_celery" not in message.msg}


def has_pinned_schema(connection, app=None):
    return schema_of(connection, app) == golden(connection, app).read_text(encoding="utf-8")


@pytest.mark.sqlite_only("PostgreSQL drops a table without deleting its rows")
def test_tables_with_rows_can_be_dropped_in_the_order_of_introspection(db):
    Queue.objects.sync()
    add.enqueue(1, 2)
    first, *others = connection.introspection.django_table_names(only_existing=True)
    own = [name for name in others if name.startswith("mqlite_")]
    last = ["mqlite_queues", "mqlite_messages"]  # the worst order; Django's is random

    for name in [first, *(n for n in own if n not in last), *(n for n in last if n in own)]:
        execute(connection, f"DROP TABLE {name}")

    assert "mqlite_" not in str(connection.introspection.table_names())


def test_reversal_leaves_the_core_and_its_tasks_as_they_were(migrate):
    result = add.enqueue(1, 2)

    migrate(APP, "zero")
    assert schema_of(connection, "workflows") == ""
    assert has_pinned_schema(connection)
    migrate(APP)

    assert has_pinned_schema(connection, "workflows")
    assert result.wait().return_value == {"sum": 3}


def test_missing_table_is_reported_with_the_cure(migrate):
    migrate(APP, "zero")
    run = order.enqueue("a", "wait")
    cure = "do not include mqlite_steps yet. Run `manage.py migrate`."

    for action in (
        lambda: batch([Call(add, 1, 2)]),
        lambda: send(run, "packed"),
        lambda: cancel(run),
        drain,
        lambda: check_writable("default"),
    ):
        with pytest.raises(MigrationRequired, match=re.escape(cure)):
            action()

    assert [(row.message_id, row.delivery_count) for row in Message.objects.all()] == [(run.id, 0)]
    assert cure in findings()["mqlite.W020"]
    assert "mqlite.E010" not in findings()  # an error would stop `migrate`


def test_missing_trigger_fails_doctor_and_stops_workers(db):
    triggers = [name for (name,) in execute(connection, TRIGGERS[connection.vendor])]
    table = " ON mqlite_messages" if connection.vendor == "postgresql" else ""
    assert "mqlite.E010" not in findings()

    execute(connection, f"DROP TRIGGER {triggers[0]}{table}")

    assert f"trigger {triggers[0]} is missing" in findings()["mqlite.E010"]
    with pytest.raises(NotReady, match=f"trigger {triggers[0]} is missing"):
        check_writable("default")
    assert f"sqlmigrate {APP} 0001" in " ".join(failed("doctor").split())


def test_app_without_migrations_gets_its_triggers(migrate):
    migrate(APP, "zero")

    with override_settings(MIGRATION_MODULES={APP: None}):
        migrate(run_syncdb=True)

    migrate(APP, fake=True)
    assert has_pinned_schema(connection, "workflows")


def test_app_without_migrations_cannot_precede_the_core(migrate):
    migrate("django_mqlite", "zero")

    with (
        override_settings(MIGRATION_MODULES={APP: None}),
        pytest.raises(CommandError, match="turn off both or neither"),
    ):
        migrate(run_syncdb=True)


def test_flush_deletes_the_steps(migrate):
    batch([Call(add, 1, 2)])

    call_command("flush", interactive=False, verbosity=0)

    assert not Step.objects.exists()


def test_runs_continue_after_dumpdata_and_loaddata(migrate, tmp_path, capsys):
    run = order.enqueue("a", "wait")
    drain()
    members = batch([Call(add, 1, 2), Call(add, 3, 4)], then=Call(report))
    Message.objects.claim("default")[0].reject("Broken")
    before, dump = list(Step.objects.order_by("pk").values()), str(tmp_path / "dump.json")

    with Path(dump).open("w", encoding="utf-8") as file:  # --output would use the locale's
        call_command("dumpdata", APP, "django_mqlite", stdout=file)
    call_command("flush", interactive=False, verbosity=0)
    call_command("loaddata", dump, verbosity=0)

    assert list(Step.objects.order_by("pk").values()) == before
    send(run, "packed", 7)
    assert run.wait().return_value == ["charge a", 7]
    assert members.wait().return_value == [None, {"sum": 7}]
    assert capsys.readouterr().out.count("step charge") == 1


@pytest.mark.sqlite_only("PostgreSQL has its own tools")
def test_backup_has_the_steps(migrate, tmp_path):
    batch([Call(add, 1, 2)])

    mqlite("backup", tmp_path / "backup.sqlite3")

    with closing(sqlite3.connect(tmp_path / "backup.sqlite3")) as backup:
        assert backup.execute("SELECT count(*) FROM mqlite_steps").fetchall() == [(2,)]


class OwnRouter:
    """A router that a project wrote before it had the app."""

    def db_for_read(self, model, **hints):
        return "queue" if model._meta.app_label == "django_mqlite" else None

    db_for_write = db_for_read

    def allow_migrate(self, db, app_label, **hints):
        return (db == "queue") == (app_label == "django_mqlite")


@pytest.mark.sqlite_only("routing does not depend on the database")
@pytest.mark.parametrize("is_own", [False, True], ids=["MqliteRouter", "own router"])
def test_steps_are_stored_beside_the_queue(settings, django_db_blocker, tmp_path, is_own):
    settings.DATABASE_ROUTERS = [OwnRouter() if is_own else "django_mqlite.routers.MqliteRouter"]
    settings.MQLITE |= {"DATABASE": "queue"}
    with (
        django_db_blocker.unblock(),
        engines.database("queue", str(tmp_path / "queue.sqlite3")) as queue,
        engines.database("other", str(tmp_path / "other.sqlite3")) as other,
    ):
        for alias in ("queue", "other"):
            for app in (APP, "django_mqlite"):
                call_command("migrate", app, database=alias, verbosity=0)
        run = order.enqueue("a", "wait")
        send(run, "packed", 7)

        assert run.wait().return_value == ["charge a", 7]
        assert has_pinned_schema(queue, "workflows")
        assert other.introspection.table_names() == ["django_migrations"]
        assert (APP in findings("queue").get("mqlite.W005", "")) == is_own
