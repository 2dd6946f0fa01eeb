"""A worker copies new commits from SQLite's WAL into the database file."""

import sqlite3
import subprocess
from contextlib import closing
from functools import partial
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from django.db import OperationalError, connections

from django_mqlite.conf import sqlite_options
from django_mqlite.sqlite3.project import wal_databases
from django_mqlite.worker.upkeep import checkpoints
from django_mqlite.worker.upkeep.checkpoints import INTERVAL, Checkpoints, checkpoint
from tests.support import engines
from tests.support.systems import posix_only
from tests.support.waiting import wait_until

pytestmark = [posix_only, pytest.mark.rule("11.10")]

ENGINES = {"django_mqlite.sqlite3": {}, "django.db.backends.sqlite3": sqlite_options()}


@pytest.fixture
def path(tmp_path):
    return tmp_path / "shop.sqlite3"


@pytest.fixture(params=ENGINES)
def worker(request, django_db_blocker, path, monkeypatch):
    """The connection of a worker's loop, to a file whose WAL has been copied."""
    monkeypatch.setitem(engines.SETTINGS, "ENGINE", request.param)
    with django_db_blocker.unblock(), engines.database("shop", path, **ENGINES[request.param]):
        connection = connections["shop"]
        engines.execute(connection, "CREATE TABLE orders (a)")
        assert checkpoint("shop")
        yield connection


@pytest.fixture
def site(worker, path):
    """A connection that fails instead of waiting for a lock."""
    with closing(worker.Database.connect(path, isolation_level=None, timeout=0)) as connection:
        yield connection


@pytest.fixture
def poller(worker, monkeypatch):
    """Return a worker's polls, as a function that counts its checkpoints in some seconds."""
    now, made = [0.0], Mock(wraps=checkpoint)
    monkeypatch.setattr(checkpoints, "time", SimpleNamespace(monotonic=lambda: now[0]))
    monkeypatch.setattr(checkpoints, "checkpoint", made)

    def run(subject, seconds):
        made.reset_mock()
        for _ in range(int(seconds)):
            now[0] += 1
            subject.poll()
        return made.call_count

    monkeypatch.setattr(checkpoints, "wal_databases", lambda: {"shop": wal_databases()["shop"]})
    return lambda using: partial(run, Checkpoints(using))


@pytest.fixture
def polls(poller):
    run = poller("shop")
    assert run(INTERVAL) == 1  # for the commits before the start
    return run


def order(connection):
    connection.execute("INSERT INTO orders VALUES (1)")


def in_file(path, sql="SELECT count(*) FROM orders"):
    """Query a copy of the file without its WAL; return None if the copy is torn."""
    copy = path.with_name("copy")
    subprocess.run(["cp", path, copy], check=True)
    with closing(sqlite3.connect(f"file:{copy}?immutable=1", uri=True)) as connection:
        try:
            return connection.execute(sql).fetchone()[0]
        except sqlite3.DatabaseError:
            return None


def test_commit_is_copied_once(subprocesses, polls, site, path):
    order(site)
    assert in_file(path) == 0

    assert (polls(INTERVAL), in_file(path), polls(3_600)) == (1, 1, 0)


def test_checkpoint_that_a_reader_cuts_short_is_repeated(subprocesses, polls, site, worker, path):
    order(site)
    with closing(worker.Database.connect(path, isolation_level=None)) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT * FROM orders").fetchall()
        order(site)

        assert polls(10 * INTERVAL) == 10

    assert (polls(INTERVAL), in_file(path), polls(3_600)) == (1, 2, 0)


def test_other_database_is_copied_but_not_kept_open(
    subprocesses, poller, site, worker, path, monkeypatch
):
    monkeypatch.setattr(checkpoints, "database_path", lambda using: None)  # as on PostgreSQL
    run = poller("default")
    order(site)

    assert (run(INTERVAL), in_file(path), run(3_600)) == (1, 1, 0)
    worker.close()
    site.close()
    assert (run(3_600), [file.name for file in path.parent.glob("shop*")]) == (0, [path.name])


@pytest.mark.parametrize("owner", ["project", "Litestream"])
def test_checkpoints_are_left_to_whoever_controls_them(worker, site, path, owner):
    if owner == "project":
        worker.settings_dict["OPTIONS"] = {"init_command": "PRAGMA wal_autocheckpoint = 0"}
    else:
        path.with_name(f".{path.name}-litestream").mkdir()
    order(site)
    changed_at = path.stat().st_mtime_ns

    assert checkpoint("shop")
    assert path.stat().st_mtime_ns == changed_at


def test_checkpoint_neither_waits_for_a_writer_nor_blocks_one(worker, site):
    order(site)
    site.execute("BEGIN IMMEDIATE")
    order(site)

    assert checkpoint("shop")
    site.execute("COMMIT")


@pytest.mark.parametrize("has_commits", [False, True])
def test_checkpoint_never_copies_from_a_wal_that_restarts(worker, site, monkeypatch, has_commits):
    """That is the WAL-reset bug. A writer restarts the WAL once all of it has been copied."""
    pragma, results = checkpoints.safe.pragma, []

    def after_a_write(driver, name):
        if "wal_checkpoint" not in name:
            return pragma(driver, name)
        _, before, _ = pragma(site, name)  # another worker's checkpoint
        order(site)
        _, frames, copied = result = pragma(driver, name)
        results.append({"has_restarted": frames <= before, "has_copied": copied > 0})
        return result

    monkeypatch.setattr(checkpoints.safe, "pragma", after_a_write)
    if has_commits:
        order(site)

    assert not checkpoint("shop")
    assert results == [{"has_restarted": not has_commits, "has_copied": has_commits}]


def test_removed_wal_is_not_written_into_the_file(worker, site, path):
    order(site)
    changed_at = path.stat().st_mtime_ns
    path.with_name(f"{path.name}-wal").unlink()

    with pytest.raises(OperationalError, match="removed"):
        checkpoint("shop")

    assert path.stat().st_mtime_ns == changed_at


@pytest.fixture
def quick(set_constants):
    set_constants({"worker.upkeep.checkpoints.INTERVAL": 0.05})


@pytest.mark.parametrize("command", ["runworker", "runreaper"])
def test_orders_of_a_quiet_site_survive_the_loss_of_the_wal(database, command, quick):
    database.rows("CREATE TABLE orders (a)")
    worker = database.run(command)
    database.wait_registered(1)

    for _ in range(10):
        database.rows("INSERT INTO orders VALUES (1)")
    wait_until(lambda: in_file(database.path) == 10, "a checkpoint")
    database.close()
    for suffix in ("-wal", "-shm"):  # as `git clean` does
        database.path.with_name(f"{database.path.name}{suffix}").unlink()

    worker.wait_said("commits may be lost")
    worker.kill()
    assert (database.scalar("SELECT count(*) FROM orders"), database.is_sound()) == (10, True)


def test_workers_own_outcomes_are_copied_but_not_its_heartbeats(database, quick, set_constants):
    set_constants({"worker.upkeep.registry.WRITE_INTERVAL": 0.1})
    heartbeat = "SELECT updated_at FROM mqlite_meta WHERE key LIKE 'worker:%'"
    messages = "SELECT count(*) FROM mqlite_messages"
    database.queue("jobs")
    database.enqueue_waiting(quiet=True)
    database.start("--queues=jobs")
    database.wait_started()
    wait_until(lambda: in_file(database.path, f"{messages} WHERE state = 'locked'"), "the claim")

    database.go_on()

    wait_until(lambda: in_file(database.path, messages) == 0, "the completion")
    changes = []
    for _ in range(6):
        last = database.scalar(heartbeat)
        wait_until(lambda last=last: database.scalar(heartbeat) != last, "a heartbeat")
        changes.append(database.path.stat().st_mtime_ns)
    assert changes[-1] == changes[2]
