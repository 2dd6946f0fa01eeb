"""A backup that is copied over a crashed database is refused until the old WAL is deleted."""

import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from django.core.management import call_command

from django_mqlite.conf import sqlite_options
from django_mqlite.sqlite3 import restores
from django_mqlite.sqlite3.driver import Database
from tests.support.engines import as_another_program
from tests.support.small_site import Sites
from tests.support.systems import posix_only
from tests.support.workers import ALIAS

pytestmark = pytest.mark.usefixtures("subprocesses")

DJANGOS_ENGINE = {"ENGINE": "django.db.backends.sqlite3", "OPTIONS": sqlite_options()}

both_engines = pytest.mark.parametrize(
    "engine", [{}, DJANGOS_ENGINE], ids=["engine", "sqlite_options"]
)

SAVE = ("PRAGMA journal_mode = WAL", "INSERT INTO orders VALUES (1)")


@pytest.fixture
def path(tmp_path):
    return tmp_path / "shop #100%41.sqlite3"  # special in a URI


@pytest.fixture
def wal(path):
    return Path(f"{path}-wal")


@pytest.fixture
def backup(path, tmp_path):
    """A backup with one order, of a database that now has two."""
    with closing(sqlite3.connect(path, isolation_level=None)) as shop:
        for sql in ("CREATE TABLE orders (a)", *SAVE):
            shop.execute(sql)
        with closing(sqlite3.connect(tmp_path / "backup")) as copy:
            shop.backup(copy)
            restores.mark_as_backup(copy)
        shop.execute(SAVE[-1])
    return tmp_path / "backup"


@pytest.fixture
def sites():
    with Sites() as sites:
        yield sites


@pytest.fixture
def programs(monkeypatch):
    """The paths for which another process was started."""
    paths, run = [], restores.run_in_other_process
    monkeypatch.setattr(
        restores, "run_in_other_process", lambda code, path: paths.append(path) or run(code, path)
    )
    return paths


def crash_after(path, *statements):
    """Run the statements in a program without the package, which then dies."""
    code = (
        "import os, sqlite3, sys; db = sqlite3.connect(sys.argv[1], isolation_level=None); "
        "[db.execute(sql).fetchall() for sql in sys.argv[2:]]; os._exit(0)"
    )
    subprocess.run([sys.executable, "-I", "-S", "-c", code, path, *statements], check=True)


@pytest.mark.sqlite_only("has a WAL")
def test_restore_after_a_killed_worker_is_refused_until_the_wal_is_deleted(database, tmp_path):
    backup, wal = tmp_path / "backup", Path(f"{database.path}-wal")
    database.queue("unserved")
    database.enqueue("unserved")
    call_command("mqlite", "backup", backup, "--database", ALIAS)
    worker = database.start().wait_ready()
    database.enqueue_many("jobs", 20)
    database.close()
    worker.kill()
    with as_another_program():
        shutil.copyfile(backup, database.path)

    refused = database.start()

    assert refused.exit_code() != 0
    assert f"delete {wal}." in refused.output
    wal.unlink()
    assert database.is_sound()
    assert database.rows("SELECT queue FROM mqlite_messages") == [("unserved",)]
    assert database.rows("PRAGMA journal_mode") == [("wal",)]


@both_engines
def test_each_way_of_opening_is_refused_and_changes_nothing(sites, path, wal, backup, engine):
    site = sites.start(path, **engine)
    crash_after(path, *SAVE)
    assert site("save(), connection.close()") == "(4, None)"  # the site has seen a sound WAL
    crash_after(path, *SAVE)
    shutil.copyfile(backup, path)

    for action in ("save()", "copy_file()", "back_up()", *["manage('dbshell')"] * (not engine)):
        assert f"delete {wal}." in site(action), action

    assert path.read_bytes() == backup.read_bytes()
    wal.unlink()
    assert site("save()") == "2"
    assert site("query('PRAGMA integrity_check')") == "[('ok',)]"


@posix_only
@both_engines
def test_wal_is_found_behind_a_symbolic_link(sites, path, wal, backup, tmp_path, engine):
    (tmp_path / "link").symlink_to(path)
    crash_after(path, *SAVE)
    backup.replace(path)

    assert f"delete {wal}." in sites.start(tmp_path / "link", **engine)("save()")


@posix_only
def test_restore_is_recognized_if_the_executable_is_a_server(path, backup, monkeypatch):
    crash_after(path, *SAVE)
    shutil.copyfile(backup, path)
    monkeypatch.setattr(sys, "executable", shutil.which("false"))

    assert restores.has_stale_wal(path, Database)


# Healthy databases that look similar


@both_engines
def test_correct_restore_keeps_the_commits_of_a_later_crash(sites, path, backup, engine):
    shutil.copyfile(backup, path)
    crash_after(path, *SAVE)

    assert sites.start(path, **engine)("save()") == "3"


def test_empty_wal_is_not_refused(sites, path, wal, backup):
    crash_after(path, *SAVE, "PRAGMA wal_checkpoint(TRUNCATE)")
    shutil.copyfile(backup, path)

    assert wal.stat().st_size == 0
    assert sites.start(path)("save()") == "2"


@pytest.mark.parametrize("is_committed", [False, True])
def test_crash_during_the_switch_to_wal_mode_is_not_refused(sites, path, backup, is_committed):
    shutil.copyfile(backup, path)
    if is_committed:
        crash_after(path, SAVE[0])
    else:  # the first page is in the journal, and the file already has the new mode
        crash_after(path, "PRAGMA synchronous = OFF", "BEGIN", "PRAGMA user_version = 1")
        assert Path(f"{path}-journal").stat().st_size
        with path.open("r+b") as file:
            file.seek(18)
            file.write(b"\2\2")

    assert sites.start(path)("save()") == "2"


@pytest.mark.parametrize("modes", [["DELETE"], ["DELETE", "WAL"]], ids="-".join)
def test_switch_by_another_program_during_the_check_is_not_refused(
    path, backup, monkeypatch, modes
):
    def switch_around(code, path):
        crash_after(path, f"PRAGMA journal_mode = {modes[0]}")
        output = run(code, path)
        for mode in modes[1:]:
            crash_after(path, f"PRAGMA journal_mode = {mode}", SAVE[-1], SAVE[-1])
        outputs.append(output)
        return output

    shutil.copyfile(backup, path)
    crash_after(path, *SAVE)
    run, outputs = restores.run_in_other_process, []
    monkeypatch.setattr(restores, "run_in_other_process", switch_around)

    assert not restores.has_stale_wal(path, Database)
    assert outputs != [b""]


def test_only_the_first_check_after_a_restore_starts_a_process(path, backup, programs):
    for is_restored, count in ((False, 0), (True, 1), (False, 1)):
        if is_restored:
            shutil.copyfile(backup, path)
            Path(f"{path}-wal").unlink()
        crash_after(path, *SAVE, "PRAGMA wal_checkpoint")

        assert not restores.has_stale_wal(path, Database)
        assert len(programs) == count


@posix_only
def test_check_keeps_the_locks_of_a_connection_that_the_package_does_not_know(path, backup):
    lock = "import fcntl, sys; fcntl.lockf(open(sys.argv[1], 'r+'), fcntl.LOCK_EX | fcntl.LOCK_NB)"
    with closing(Database.connect(path, isolation_level=None)) as own:
        own.execute(SAVE[-1])

        assert not restores.has_stale_wal(path, Database)

        other = subprocess.run([sys.executable, "-c", lock, path], capture_output=True, check=False)
        assert b"BlockingIOError" in other.stderr
