"""Rule 11.7: the sequence of messages stays ahead of the ids that are in use."""

import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from django.core import serializers
from django.core.management import call_command
from django.db import connection, connections, transaction

from django_mqlite import enqueue
from django_mqlite.models import Dedup
from django_mqlite.queue.lookup import newest_id
from django_mqlite.store.database import ids as store
from django_mqlite.transactions import schema_check
from django_mqlite.worker.claiming.startup import check_writable
from example_project.postgresql import running_server
from tests.integration.mqlite_command.calls import failed
from tests.support import postgresql
from tests.support.engines import execute
from tests.support.transactions import connect_driver
from tests.support.waiting import wait_until
from tests.support.workers import ALIAS, at_alias

pytestmark = pytest.mark.rule("11.7")

on_postgresql = pytest.mark.postgresql_only("SQLite assigns no id below that of a row")

NAMING_ROWS = {
    "deduplication key": "INSERT INTO mqlite_dedup VALUES ('jobs', 'superseded:70', '', 70, 1)",
    "receipt": "INSERT INTO mqlite_settlement_receipts VALUES (70, 't', 'jobs', 'defer', '', 1)",
    "step": "INSERT INTO mqlite_steps (run, name, kind, state, child, started_at)"
    " VALUES (1, 'a', 'child', 'open', 70, 1)",
    "note": "INSERT INTO mqlite_celery (kind, name) VALUES ('ended', '70'), ('ended', '8')",
}


def set_sequence(last: int, using: str = "default") -> None:
    execute(connections[using], f"SELECT setval('mqlite_messages_id_seq', {last})")


@pytest.fixture
def behind(queue):
    """Return a function that stores a message with this id, and sets the sequence back to 1."""

    def store_row(id):
        set_sequence(id - 1)
        enqueue("jobs", 1)
        set_sequence(1)

    return store_row


@pytest.mark.parametrize("row", NAMING_ROWS)
def test_id_of_a_deleted_message_is_not_reused_while_referenced(queue, row):
    enqueue("jobs", "the run")
    execute(connection, NAMING_ROWS[row])

    assert "(sequence_behind)" in failed("doctor", "--quick")
    assert newest_id("default") == 1
    check_writable("default")

    assert enqueue("jobs", 1).pk == 71


def test_loaded_deduplication_key_reserves_its_id(queue):
    row = Dedup(queue="jobs", key="superseded:70", data_sha256="", message=70)

    for loaded in serializers.deserialize("json", serializers.serialize("json", [row])):
        loaded.object.expires_at = queue.created_at
        loaded.save()

    assert enqueue("jobs", 1).pk == 71


@on_postgresql
@pytest.mark.parametrize("id", [50, 5_000_000_000])
def test_first_write_of_a_process_advances_the_sequence(behind, monkeypatch, caplog, id):
    behind(id)
    assert f"the id {id} is in use" in failed("health")
    monkeypatch.setattr(schema_check, "writable", {})

    assert enqueue("jobs", 2).pk == id + 1
    assert "advanced the sequence" in caplog.text


@on_postgresql
def test_migrate_advances_the_sequence(behind):
    behind(50)

    call_command("migrate", verbosity=0, skip_checks=True)

    assert newest_id("default") == 50


@on_postgresql
@pytest.mark.parametrize(
    ("privileges", "id", "expected", "logged"),
    [
        ("USAGE, SELECT", 200_000, 200_001, "advanced the sequence"),
        ("USAGE, SELECT", 5_000_000_000, 2, "as the owner"),
        ("SELECT", 50, 2, "as the owner"),
        ("USAGE", 50, 2, ""),
    ],
)
def test_role_without_update_privilege_still_enqueues(
    behind, monkeypatch, caplog, privileges, id, expected, logged
):
    behind(id)
    execute(connection, "CREATE ROLE web")
    execute(connection, "GRANT ALL ON mqlite_messages, mqlite_queues, mqlite_meta TO web")
    execute(connection, f"GRANT {privileges} ON mqlite_messages_id_seq TO web")
    execute(connection, "SET LOCAL ROLE web")
    monkeypatch.setattr(schema_check, "writable", {})

    assert enqueue("jobs", 2).pk == expected
    assert logged in caplog.text


@on_postgresql
@pytest.mark.django_db(transaction=True)
def test_waiting_advance_does_not_move_the_sequence_back(queue):
    waiting = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"

    with closing(connect_driver(connection)) as other, ThreadPoolExecutor(1) as executor:
        with transaction.atomic():
            store.reserve_ids(connection, 500_000)
            late = executor.submit(other.execute, store.RESERVE_IDS.sql, {"newest": 1_000_000})
            wait_until(lambda: execute(connection, waiting) == [(1,)], "the second one to wait")
            store.reserve_ids(connection, 1_000_000)
            first = enqueue("jobs", 1)
        late.result()

    assert (first.pk, enqueue("jobs", 2).pk) == (1_000_001, 1_000_002)


@on_postgresql
@pytest.mark.parametrize("notices_by", ["reconnecting", "the interval"])
def test_running_worker_advances_the_sequence(database, set_constants, notices_by):
    interval = 3600 if notices_by == "reconnecting" else 0
    set_constants({"queue.upkeep.copies.CHECK_INTERVAL": interval})
    set_sequence(49, ALIAS)
    database.enqueue("nobody")
    worker = database.start().wait_ready()

    set_sequence(1, ALIAS)
    if notices_by == "reconnecting":
        database.rows(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
            " WHERE datname = current_database() AND pid <> pg_backend_pid()"
        )

    worker.wait_said("advanced the sequence")
    assert newest_id(ALIAS) == 50


@on_postgresql
def test_group_keeps_its_order_after_a_switchover(migrated, django_db_blocker, tmp_path):
    def restore(server, *options):
        dump = [server.binaries / "pg_dump", "-h", postgresql.socket_directory(), "-U", "mqlite"]
        sql = subprocess.check_output([*dump, *options, migrated])
        psql = [server.binaries / "psql", "-h", server.directory, "-U", "mqlite", "-d", "postgres"]
        subprocess.run([*psql, "-v", "ON_ERROR_STOP=1"], input=sql, check=True, capture_output=True)

    def switch_to(server):
        database.close()
        connections[ALIAS].settings_dict["HOST"] = str(server.directory)

    with (
        django_db_blocker.unblock(),
        running_server("fsync=off", "wal_level=logical") as old,
        running_server("fsync=off") as new,
        at_alias("postgres", tmp_path, HOST=str(old.directory)) as database,
    ):
        restore(old)
        restore(new, "--schema-only")
        set_sequence(100, ALIAS)
        sent = [database.enqueue("groups", group_id="a").pk for _ in range(2)]
        database.rows("CREATE PUBLICATION everything FOR ALL TABLES")
        switch_to(new)
        source = f"host={old.directory} user=mqlite dbname=postgres"
        database.rows(f"CREATE SUBSCRIPTION s CONNECTION '{source}' PUBLICATION everything")
        copying = "SELECT count(*) FROM pg_subscription_rel WHERE srsubstate NOT IN ('s', 'r')"
        wait_until(lambda: database.scalar(copying) == 0, "the tables to be copied")
        assert newest_id(ALIAS) == 102
        switch_to(old)
        sent.append(database.enqueue("groups", group_id="a").pk)
        switch_to(new)
        wait_until(lambda: database.left() == 3, "the third message to be replicated")
        database.rows("DROP SUBSCRIPTION s")

        sent += [database.enqueue("groups", group_id="a").pk for _ in range(2)]
        worker = database.start("--burst", MQLITE_TEST_POSTGRESQL=str(new.directory))

        assert worker.ended_well()
        assert database.handled() == sent
