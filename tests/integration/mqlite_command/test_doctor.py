"""mqlite doctor."""

import io
import json
import sqlite3
from contextlib import closing
from dataclasses import replace

import pytest
from django.core.management import CommandError, call_command
from django.db import OperationalError, connection

from django_mqlite.checks import doctor
from django_mqlite.models import Message
from django_mqlite.monitoring.health import project as project_rules
from django_mqlite.operations import database_file
from django_mqlite.queue.upkeep import storage as storage_module
from tests.support.sessions import Session
from tests.support.workers import ALIAS

from .calls import answer, failed, mqlite

FACTS = {
    "path", "size", "free", "unused", "wal_size", "incremental_vacuum", "journal_mode",
    "synchronous", "sqlite_version", "sqlite_source", "wal_reset_bug", "integrity_checked",
    "paused_schedules",
}  # fmt: skip
about_the_file = pytest.mark.sqlite_only("a database of PostgreSQL is not a file")
pytestmark = pytest.mark.usefixtures("healthy_machine")


@pytest.mark.sample
@about_the_file
def test_doctor_of_a_healthy_project_has_facts_and_no_findings(db):
    document = answer("doctor")

    assert document["healthy"] is True
    assert document["findings"] == []
    facts = document["facts"]
    assert set(facts) == FACTS
    assert facts["sqlite_version"] == sqlite3.sqlite_version
    assert facts["size"] > 100_000
    assert (facts["journal_mode"], facts["integrity_checked"]) == ("wal", True)


@about_the_file
@pytest.mark.parametrize("options", [(), ("--quick",)])
def test_doctor_announces_the_integrity_check_of_a_large_file(db, monkeypatch, options):
    stderr, before = io.StringIO(), []
    monkeypatch.setattr("django_mqlite.management.cli.health.LARGE_FILE", 1)
    monkeypatch.setattr(doctor, "find_damage", lambda _: before.append(stderr.getvalue()) or [])

    call_command("mqlite", "doctor", *options, stdout=io.StringIO(), stderr=stderr)

    assert stderr.getvalue() == "".join(before)
    assert stderr.getvalue().startswith("Checking the integrity of ") == (not options)


def test_doctor_says_in_words_that_there_are_no_problems(db):
    text = mqlite("doctor")

    if connection.display_name != "SQLite":
        assert text.startswith(f"No problems found.\n{connection.display_name} ")
        return
    assert text.startswith("No problems found.\nSQLite ")
    assert "without the WAL-reset bug" in text
    assert "journal mode: wal, synchronous: NORMAL" in text
    assert "integrity: not checked" in mqlite("doctor", "--quick")


@about_the_file
def test_doctor_without_dbstat_leaves_out_fragmentation(db, monkeypatch):
    monkeypatch.setattr(doctor, "unused_bytes", lambda using: None)

    assert "fragmentation" not in mqlite("doctor")


@about_the_file
@pytest.mark.parametrize("silenced", [False, True])
def test_warning_of_a_check_has_its_advice_unless_silenced(db, monkeypatch, settings, silenced):
    monkeypatch.setattr(connection.Database, "sqlite_version_info", (3, 40, 1))
    monkeypatch.setattr(doctor, "has_wal_reset_bug", lambda version: True)
    monkeypatch.setattr("django_mqlite.checks.sqlite.OwnEngine", ())  # as on another engine
    settings.SILENCED_SYSTEM_CHECKS = ["mqlite.W001"] if silenced else []

    text = mqlite("doctor")

    warning = "WARNING (mqlite.W001): SQLite 3.40.1 has the WAL-reset bug"
    assert (warning in text) == (not silenced)
    assert ("which avoids the bug" in text) == (not silenced)
    assert "has the WAL-reset bug, which the package's engine avoids;" in text


def test_error_of_a_check_is_an_error_of_the_doctor(db, settings):
    settings.MQLITE = {"QUEUE": {}}

    document = json.loads(failed("doctor", "--json"))

    assert document["healthy"] is False
    assert document["findings"][0]["id"] == "mqlite.E001"


@about_the_file
def test_damaged_file_is_an_error_unless_quick(database):
    for column, other_column in (("(subject)", "(reply_to)"), ("(reply_to)", "(subject)")):
        with database.other_program() as other:
            other.execute("PRAGMA writable_schema = ON")
            other.execute(
                "UPDATE sqlite_master SET sql = replace(sql, ?, ?)"
                " WHERE name = 'mqlite_messages_subject'",
                [column, other_column],
            )
        database.enqueue("jobs", 1, subject="in the index", reply_to="not in the index")
    database.close()

    document = json.loads(failed("doctor", "--json", "--database", ALIAS))

    damages = [finding for finding in document["findings"] if finding["id"] == "damaged"]
    assert damages
    assert all("The file is damaged: " in finding["text"] for finding in damages)
    assert answer("doctor", "--quick", "--database", ALIAS)["healthy"] is True


@about_the_file
def test_message_without_a_queue_is_damage(database):
    with database.other_program() as other:
        other.execute("PRAGMA foreign_keys = OFF")
        other.execute(
            "INSERT INTO mqlite_messages (queue, enqueued_at, body) VALUES ('nowhere', 0, x'')"
        )

    assert database_file.find_damage(ALIAS) == [
        "a row of mqlite_messages refers to a missing row of mqlite_queues"
    ]


@about_the_file
@pytest.mark.parametrize(
    ("facts", "id", "advice"),
    [
        ({"wal_size": 2**28}, "large_wal", "end long transactions"),
        ({"size": 2**30, "free": 2**29}, "free_pages", "mqlite vacuum --full"),
        ({"size": 2**30, "free": 2**29, "incremental": True}, "free_pages", "mqlite vacuum`"),
        ({"size": 10**16}, "low_disk_space", "Free disk space"),
        ({"wal_size": 2**20}, None, None),
        ({"size": 2**20, "free": 2**19}, None, None),
        ({"size": 2**30, "free": 2**25}, None, None),
    ],
)
def test_file_above_a_threshold_is_a_warning_with_advice(db, monkeypatch, facts, id, advice):
    storage = storage_module.storage("default")
    values = {name: getattr(storage, name) for name in storage.__slots__} | facts
    monkeypatch.setattr(doctor, "storage", lambda using: storage_module.DatabaseFile(**values))
    monkeypatch.setattr(project_rules, "wal_bytes", lambda using: values["wal_size"])

    findings = doctor.diagnose("default", thorough=False).findings

    assert [(finding.level, finding.id) for finding in findings] == [("warning", id)] * bool(id)
    assert all(advice in finding.advice for finding in findings)


@about_the_file
@pytest.mark.parametrize(
    ("directory", "is_replicated"),
    [(".db.sqlite3-litestream", True), (".other.sqlite3-litestream", False)],
)
def test_large_wal_under_litestream_is_not_blamed_on_a_shell(
    db, monkeypatch, tmp_path, directory, is_replicated
):
    (tmp_path / directory).mkdir()
    file = replace(storage_module.storage("default"), path=tmp_path / "db.sqlite3", wal_size=2**28)
    monkeypatch.setattr(doctor, "storage", lambda using: file)
    monkeypatch.setattr(storage_module, "database_path", lambda using: file.path)
    monkeypatch.setattr(project_rules, "wal_bytes", lambda using: file.wal_size)

    (finding,) = doctor.diagnose("default", thorough=False).findings

    assert finding.id == "large_wal"
    assert ("truncate-page-n" in finding.advice) == is_replicated
    assert ("shell" in finding.advice) != is_replicated


def test_queue_without_a_worker_is_a_warning(queue, clock, start_worker):
    Message.objects.enqueue("jobs", 1)
    clock.advance(61)

    (finding,) = doctor.diagnose("default", thorough=False).findings
    start_worker("jobs")
    Message.objects.claim("jobs")

    assert finding.text == "Queue jobs has work that is due, but no live worker serves it."
    assert mqlite("doctor").startswith("No problems found.")


@pytest.mark.parametrize(
    ("error", "advice"),
    [
        ("disk I/O error", "the disk is full or failing"),
        ("malformed database schema (mqlite_messages_locked)", "the file is damaged; stop"),
    ],
)
def test_unreadable_database_is_an_error_with_advice(db, monkeypatch, error, advice):
    def fail(using):
        raise OperationalError(error)

    monkeypatch.setattr(doctor, "storage", fail)

    with pytest.raises(CommandError) as caught:
        mqlite("doctor")

    assert f"{error} ({advice}" in str(caught.value)


@pytest.mark.postgresql_only("the server's transactions")
@pytest.mark.django_db(transaction=True)
def test_doctor_reports_a_writer_that_is_idle_in_a_transaction(monkeypatch):
    """Between two statements, it has a transaction id but no snapshot."""
    monkeypatch.setattr(project_rules, "LONG_TRANSACTION", 0)

    with closing(Session(connection)) as writer:
        writer.begin()
        writer.sql("SELECT pg_current_xact_id()")
        writer.sql("SELECT pg_sleep(0.6)")  # the age is rounded to seconds of the server's clock
        findings = answer("doctor")["findings"]

    assert "long_transaction" in [finding["id"] for finding in findings]
