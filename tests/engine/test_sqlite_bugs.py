"""The engine on versions of SQLite with the WAL-reset bug, or with a deadlock in close()."""

import gc
import os
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path
from threading import Event

import pytest
from django.db import transaction

from django_mqlite.sqlite3 import base, checkpoints
from django_mqlite.sqlite3.driver import Database, OneAtATime
from tests.support.engines import Running, execute
from tests.support.systems import posix_only

INSERT = "INSERT INTO t VALUES (randomblob(5000))"
EVERY_20_PAGES = "PRAGMA wal_autocheckpoint = 20"


@pytest.fixture
def open_site(open_database, monkeypatch):
    def open_site(alias="site", *, has_bug=True, init_command=EVERY_20_PAGES, **options):
        monkeypatch.setattr(base, "has_wal_reset_bug", lambda version: has_bug)
        site = open_database(alias, synchronous="OFF", init_command=init_command, **options)
        execute(site, "CREATE TABLE t (a)")
        return site

    return open_site


@pytest.fixture
def made(monkeypatch):
    """The schema of each checkpoint that the engine has made."""
    made, checkpoint = [], checkpoints.checkpoint

    def record(copier, reader, schema, begin):
        if begin == "BEGIN":
            made.append(schema)
        return checkpoint(copier, reader, schema, begin)

    monkeypatch.setattr(checkpoints, "checkpoint", record)
    return made


def largest_wal(site, write=lambda site: execute(site, INSERT), *, path=None, times=60):
    wal, sizes = Path(f"{path or site.settings_dict['NAME']}-wal"), []
    for _ in range(times):
        write(site)
        sizes.append(wal.stat().st_size)
    return max(sizes)


def in_atomic(site, sql=INSERT):
    with transaction.atomic(site.alias):
        execute(site, sql)


def with_commit_statement(site):
    for sql in ("BEGIN", INSERT, "COMMIT"):
        execute(site, sql)


WRITES = {
    "autocommit": lambda site: execute(site, INSERT),
    "atomic": in_atomic,
    "statement": with_commit_statement,
    "script": lambda site: site.connection.executescript(INSERT),
    "executemany": lambda site: site.connection.executemany(INSERT, [()]),
}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_engine_makes_the_checkpoints_and_the_wal_stays_as_small(open_site, made, write):
    usual = largest_wal(open_site("current", has_bug=False), write)
    assert not made
    site = open_site()

    assert largest_wal(site, write) == usual
    assert 5 < len(made) < 15
    assert execute(site, "PRAGMA wal_autocheckpoint") == [(checkpoints.NEVER,)]


def test_wal_has_a_thousand_pages_by_default(open_site, made):
    size = largest_wal(open_site(init_command=""), times=700)

    assert 4_120_000 < size < 4_140_000
    assert made


def test_checkpoint_never_copies_from_a_wal_that_restarts(open_site, monkeypatch):
    site, pragma, results = open_site(), checkpoints.pragma, []

    def after_a_write(driver, text):
        if "wal_checkpoint" not in text:
            return pragma(driver, text)
        _, before, _ = pragma(other, text)  # another process copies all, so a write may restart
        other.execute(INSERT)
        _, frames, _ = result = pragma(driver, text)
        results.append("restarted" if frames <= before else "continued")
        return result

    monkeypatch.setattr(checkpoints, "pragma", after_a_write)
    monkeypatch.setattr(checkpoints, "OVERDUE", 100)
    with closing(Database.connect(site.settings_dict["NAME"], isolation_level=None)) as other:
        execute(site, "INSERT INTO t VALUES (randomblob(100000))")

    assert results == ["continued"]


def test_wal_restarts_although_another_process_writes_whenever_it_can(open_site, monkeypatch):
    site, pragma = open_site(), checkpoints.pragma

    def after_a_write(driver, text):
        if "wal_checkpoint" in text:
            with suppress(Database.OperationalError):
                other.execute(INSERT)
        return pragma(driver, text)

    monkeypatch.setattr(checkpoints, "pragma", after_a_write)
    name = site.settings_dict["NAME"]
    with closing(Database.connect(name, isolation_level=None, timeout=0)) as other:
        assert largest_wal(site) < 150_000


def test_transaction_without_the_turn_makes_checkpoints(open_site):
    site = open_site()
    execute(site, "CREATE TEMP TABLE scratch (a)")

    assert largest_wal(site, with_commit_statement) < 100_000


@posix_only
def test_no_checkpoint_uses_files_that_were_removed(open_site, made):
    site = open_site(init_command=f"{EVERY_20_PAGES}; PRAGMA cache_size = 1")
    execute(site, "BEGIN IMMEDIATE")
    execute(site, "INSERT INTO t VALUES (randomblob(500000))")
    Path(f"{site.settings_dict['NAME']}-shm").unlink()

    site.connection.rollback()

    assert not made


def test_transactions_without_a_write_repeat_no_checkpoint(open_site, made):
    site = open_site()
    execute(site, "INSERT INTO t VALUES (randomblob(100000))")

    for _ in range(3):
        in_atomic(site, "SELECT 1")

    assert len(made) == 1


def test_checkpoint_that_fails_does_not_fail_the_commit(open_site, made):
    site = open_site()
    execute(site, "INSERT INTO t VALUES (1), (2), (3)")

    with site.cursor() as cursor:
        cursor.execute("SELECT * FROM t").fetchone()
        execute(site, "INSERT INTO t VALUES (randomblob(100000))")

    assert (len(made), execute(site, "SELECT count(*) FROM t")) == (1, [(4,)])


@pytest.mark.parametrize("is_late", [False, True])
def test_project_can_turn_checkpoints_off(open_site, made, is_late):
    off = "PRAGMA wal_autocheckpoint = 0"
    site = open_site() if is_late else open_site(init_command=off)
    if is_late:
        execute(site, off)

    assert (largest_wal(site) > 500_000, made) == (True, [])


def test_project_can_restore_the_value_that_it_has_read(open_site):
    site = open_site()
    ((usual,),) = execute(site, "PRAGMA wal_autocheckpoint")

    for pages in (0, usual):
        execute(site, f"PRAGMA wal_autocheckpoint = {pages}")

    assert largest_wal(site) < 100_000


@pytest.mark.parametrize("method", ["execute", "executescript"])
def test_later_threshold_does_not_turn_sqlites_checkpoints_on(open_site, made, method):
    site = open_site(init_command="")
    site.connection.text_factory, site.connection.row_factory = bytes, lambda *_: None

    getattr(site.connection, method)(EVERY_20_PAGES)

    assert largest_wal(site) < 100_000
    assert made


@pytest.mark.parametrize("mode", ["IMMEDIATE", "DEFERRED"])
def test_attached_database_gets_checkpoints(open_site, tmp_path, made, mode):
    site, path = open_site(transaction_mode=mode), tmp_path / "attached"
    with closing(Database.connect(path)) as other:
        other.executescript("PRAGMA journal_mode = WAL; CREATE TABLE u (a)")
    execute(site, 'ATTACH %s AS "a ""b"', [str(path)])

    size = largest_wal(site, lambda site: in_atomic(site, INSERT.replace(" t ", " u ")), path=path)

    assert (size < 100_000, set(made)) == (True, {'"a ""b"'})


def test_exclusive_connection_leaves_checkpoints_to_sqlite(open_site, made):
    site = open_site(init_command=f"PRAGMA locking_mode = EXCLUSIVE; {EVERY_20_PAGES}")

    assert (largest_wal(site) < 100_000, made) == (True, [])


def test_smaller_size_limit_is_kept(open_site):
    assert execute(open_site(journal_size_limit=0), "PRAGMA journal_size_limit") == [(0,)]


@pytest.mark.parametrize("step", ["open", "close", "collect"])
def test_connections_open_and_close_one_at_a_time(tmp_path, step):
    gc.collect(1)  # the new connection, which is in a cycle, then stays in a young generation
    opened, is_done = [OneAtATime(tmp_path / "db", check_same_thread=False)], Event()
    actions = {
        "open": lambda: opened.append(OneAtATime(tmp_path / "db", check_same_thread=False)),
        "close": lambda: opened.pop().close(),
        "collect": lambda: (opened.clear(), gc.collect(1)),
    }

    with OneAtATime.lock:  # another connection is closing
        thread = Running(lambda: (actions[step](), is_done.set()))
        assert not is_done.wait(0.05)

    assert thread.end() is None


ON_VERSION = """
import sqlite3, sys
sqlite3.dbapi2.sqlite_version_info = {}
sys.modules["pysqlite3"] = None
from django_mqlite.sqlite3 import connection, driver
print(issubclass(connection.Connection, driver.OneAtATime))
"""


@pytest.mark.parametrize(("version", "has_lock"), [((3, 51, 1), True), ((3, 51, 2), False)])
def test_engine_takes_the_lock_only_on_affected_versions(subprocesses, version, has_lock):
    environment = os.environ | {"MQLITE_TEST_CURRENT_SQLITE": ""}
    command = [sys.executable, "-c", ON_VERSION.format(version)]

    assert subprocess.check_output(command, env=environment, text=True).strip() == str(has_lock)
