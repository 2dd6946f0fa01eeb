"""The app's table in a project: its migration, flush, dumps and `mqlite move`."""

import pytest
from celery import chord
from django.core.management import CommandError, call_command
from django.db import connection

from django_mqlite import MigrationRequired
from django_mqlite.celery.models import Record
from django_mqlite.extensions import extensions, optional_apps
from django_mqlite.models import Message
from django_mqlite.testing import drain
from django_mqlite.worker.claiming.startup import check_writable
from tests.integration.mqlite_command.calls import mqlite
from tests.support import engines, postgresql
from tests.support.schema import golden, schema_of
from tests.support.workers import ALIAS, at_alias

APP = "mqlite_celery"


@pytest.fixture
def migrate(transactional_db):
    """Run `migrate`; restore the schema after the test."""

    def migrate(*target, **options):
        call_command("migrate", *target, verbosity=0, **options)

    yield migrate
    migrate()


@pytest.fixture
def half_done_chord(task, add, total):
    """Return a function that starts a chord and runs only its first member."""

    def start():
        result = chord([add.s(1, 2), add.s(3, 4).set(countdown=3600)])(total.s())
        assert len(drain()) == 1
        return result

    return start


def finish(result):
    Message.objects.run_now(Message.objects.get(state="scheduled").pk)
    drain()
    return result.get()


def test_reversal_leaves_the_core_and_reapplying_gives_the_pinned_schema(migrate):
    migrate(APP, "zero")
    assert schema_of(connection, "celery") == ""
    assert schema_of(connection) == golden(connection).read_text(encoding="utf-8")
    with pytest.raises(MigrationRequired, match="do not include mqlite_celery yet"):
        check_writable("default")

    migrate(APP)

    assert schema_of(connection, "celery") == golden(connection, "celery").read_text("utf-8")


def test_flush_leaves_no_end_record_of_the_deleted_tasks(migrate, add, monkeypatch):
    add.delay(1, 2)
    tables = connection.introspection.django_table_names
    monkeypatch.setattr(  # Django flushes in the order of a set
        connection.introspection, "django_table_names", lambda **options: sorted(tables(**options))
    )

    call_command("flush", interactive=False, verbosity=0)

    assert not Record.objects.exists()


def test_chord_continues_after_dumpdata_and_loaddata(migrate, half_done_chord, tmp_path):
    result, dump = half_done_chord(), str(tmp_path / "dump.json")

    call_command("dumpdata", APP, "django_mqlite", output=dump, verbosity=0)
    call_command("flush", interactive=False, verbosity=0)
    call_command("loaddata", dump, verbosity=0)

    assert finish(result) == 10


def test_chord_loaded_without_its_count_is_reported(migrate, half_done_chord, tmp_path, caplog):
    result = half_done_chord()
    dumps = {app: str(tmp_path / f"{app}.json") for app in ("django_mqlite", APP)}
    for app, dump in dumps.items():
        call_command("dumpdata", app, output=dump, verbosity=0)
    call_command("flush", interactive=False, verbosity=0)

    call_command("loaddata", dumps["django_mqlite"], verbosity=0)
    call_command("loaddata", *dumps.values(), verbosity=0)

    assert caplog.text.count("loaded without its count") == 1
    assert finish(result) == 10


def test_new_task_does_not_share_a_loaded_end_record(migrate, add, tmp_path):
    results, dump = [], str(tmp_path / "dump.json")
    for _ in range(2):
        call_command("dumpdata", APP, "django_mqlite.Queue", output=dump, verbosity=0)
        call_command("flush", interactive=False, verbosity=0)
        call_command("loaddata", dump, verbosity=0)
        results.append(add.delay(1, 2))
        Message.objects.discard(Message.objects.get().pk)

    drain()

    assert [result.state for result in results] == ["REVOKED", "REVOKED"]


@pytest.mark.postgresql_only("moves to PostgreSQL")
@pytest.mark.rule("25.4")
class TestMove:
    @pytest.fixture
    def make_queue(self, settings, django_db_blocker, tmp_path):
        """Put the app's queue on SQLite instead of the test's database; PostgreSQL is ready."""
        settings.DATABASE_ROUTERS = ["django_mqlite.routers.MqliteRouter"]
        name = postgresql.create_database()
        with (
            django_db_blocker.unblock(),
            at_alias(name, tmp_path),
            engines.database("old", str(tmp_path / "old.sqlite3")),
        ):
            for alias in (ALIAS, "old"):
                settings.MQLITE = {"DATABASE": alias}
                for app in ("django_mqlite", *optional_apps()):
                    call_command("migrate", app, database=alias, verbosity=0)
            yield
        postgresql.drop_database(name)

    def test_chord_continues_on_postgresql(self, half_done_chord, settings):
        result = half_done_chord()

        mqlite("move", "--from", "old", "--to", ALIAS)

        settings.MQLITE = {"DATABASE": ALIAS}
        assert finish(result) == 10

    def test_move_without_the_app_is_refused(self, half_done_chord, monkeypatch):
        half_done_chord()
        monkeypatch.delitem(extensions, APP)

        with pytest.raises(CommandError, match=r"add django_mqlite\.celery to INSTALLED_APPS"):
            mqlite("move", "--from", "old", "--to", ALIAS)
