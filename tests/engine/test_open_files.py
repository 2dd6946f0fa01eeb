"""The files of a database in WAL mode, on the engine and on Django's own with sqlite_options()."""

import copy
import os
import shutil
import tarfile
from contextlib import closing, suppress
from pathlib import Path
from threading import Thread
from unittest.mock import Mock

import pytest
from django.db import OperationalError, connections, transaction

from django_mqlite.conf import sqlite_options
from django_mqlite.exceptions import DatabaseInUse
from django_mqlite.sqlite3.project import prepare_databases
from django_mqlite.store.base.statement import Statement
from django_mqlite.transactions.sqlite import write_lock
from tests.support import engines
from tests.support.engines import Running, as_another_program, execute
from tests.support.systems import posix_only

ENGINES = {"django_mqlite.sqlite3": {}, "django.db.backends.sqlite3": sqlite_options()}


@pytest.fixture
def path(tmp_path):
    return tmp_path / "shop.sqlite3"


@pytest.fixture(params=ENGINES)
def shop(request, open_database, path, monkeypatch):
    """An open connection, with one row in the WAL."""
    monkeypatch.setitem(engines.SETTINGS, "ENGINE", request.param)
    connection = open_database("shop", path, **ENGINES[request.param])
    prepare_databases()
    execute(connection, "CREATE TABLE t (a)")
    save(connection)
    return connection


def save(connection):
    execute(connection, "INSERT INTO t VALUES (1)")


def save_atomically(connection):
    with transaction.atomic(connection.alias):
        save(connection)


def save_many(connection):
    with connection.cursor() as cursor:
        cursor.executemany("INSERT INTO t VALUES (%s)", [(1,)])


def save_like_the_queue(connection):
    with write_lock(connection):
        Statement("INSERT INTO t VALUES (1)").run(connection)


def rows_in(path):
    with closing(connections["shop"].Database.connect(path)) as other:
        return len(other.execute("SELECT * FROM t").fetchall())


def archive(path, other):
    with tarfile.open(other, "w") as tar:
        tar.add(path)


def read_link(path, other):
    other.with_name("link").hardlink_to(path)
    other.with_name("link").read_bytes()


ACCESSES = {
    "copy": shutil.copy,
    "archive": archive,
    "move": shutil.move,
    "copy back": lambda path, other: shutil.copy(other, path),
    "move back": lambda path, other: other.replace(path),
    "link": read_link,
    "bytes": lambda path, other: os.open(bytes(path), os.O_RDONLY),
    "index": lambda path, other: shutil.copy(f"{path}-shm", other),
}


@pytest.mark.parametrize("access", ACCESSES.values(), ids=ACCESSES)
def test_file_of_an_open_database_is_refused(shop, path, tmp_path, access):
    (tmp_path / "backup").touch()

    with pytest.raises(DatabaseInUse, match="mqlite backup"):
        access(path, tmp_path / "backup")

    save(shop)
    assert rows_in(path) == 2


def test_refusal_is_logged_for_a_script_that_skips_the_file(shop, path, tmp_path, caplog):
    with suppress(PermissionError):
        shutil.copy(path, tmp_path / "backup")

    (record,) = caplog.records
    assert (record.name, record.levelname) == ("django_mqlite", "ERROR")
    assert f"refused: {path} belongs to a SQLite database" in record.getMessage()


def test_log_handler_that_is_refused_too_does_not_hide_the_error(shop, path, caplog, monkeypatch):
    emit = Mock(side_effect=lambda record: path.read_bytes())
    monkeypatch.setattr(caplog.handler, "emit", emit)

    with pytest.raises(DatabaseInUse):
        path.read_bytes()

    assert emit.call_count == 1


def test_closed_database_can_be_copied_and_restored(shop, path, tmp_path):
    shop.close()
    shutil.copy(path, tmp_path / "backup")
    save(shop)
    shop.close()

    shutil.copy(tmp_path / "backup", path)

    assert execute(shop, "SELECT * FROM t") == [(1,)]


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_connection_of_an_ended_thread_does_not_prevent_a_copy(shop, path):
    shop.close()
    thread = Thread(target=lambda: save(connections["shop"]))
    thread.start()
    thread.join()

    assert path.read_bytes().startswith(b"SQLite format 3")


@pytest.mark.usefixtures("subprocesses")
def test_copy_that_would_miss_commits_of_another_program_is_refused(shop, path, tmp_path):
    shop.close()

    with closing(shop.Database.connect(path, isolation_level=None)) as other:
        other.execute("INSERT INTO t VALUES (2)")
        with pytest.raises(DatabaseInUse):
            shutil.copy(path, tmp_path / "backup")


@pytest.mark.usefixtures("subprocesses")
def test_restore_under_a_program_that_has_only_read_is_refused(shop, path):
    shop.close()

    with closing(shop.Database.connect(path)) as other:
        other.execute("SELECT * FROM t").fetchall()
        with pytest.raises(DatabaseInUse):
            path.write_bytes(b"")
        with pytest.raises(DatabaseInUse):
            path.unlink()

    assert rows_in(path) == 1


def test_copied_connection_commits_its_own_transaction(shop, path):
    with closing(copy.copy(shop)) as second:
        second.connect()
        second.set_autocommit(False)
        save(second)
        second.commit()

    assert rows_in(path) == 2


@pytest.mark.usefixtures("subprocesses")
def test_copy_after_a_crash_has_the_commits_of_the_wal(shop, path, tmp_path):
    with as_another_program():
        crashed = {file: file.read_bytes() for file in (path, Path(f"{path}-wal"))}
        shop.close()
        for file, content in crashed.items():
            file.write_bytes(content)

    assert rows_in(shutil.copy(path, tmp_path / "backup")) == 1


def test_file_of_the_same_name_elsewhere_can_be_opened(shop, path, tmp_path):
    (tmp_path / "backups").mkdir()

    assert (tmp_path / "backups" / path.name).write_text("other") == 5


def test_protection_follows_the_journal_mode(shop, path, tmp_path):
    assert execute(shop, "PRAGMA journal_mode = DELETE") == [("delete",)]
    save(shop)
    assert rows_in(shutil.copy(path, tmp_path / "backup")) == 2

    execute(shop, "pragma main.journal_mode=wal")
    with pytest.raises(DatabaseInUse):
        path.read_bytes()
    save(shop)


def test_script_can_change_the_journal_mode(engine):
    engine.connection.executescript("SELECT 1; PRAGMA journal_mode = DELETE; VACUUM")

    save(engine)

    assert execute(engine, "SELECT * FROM t") == [(1,)]


def test_backup_that_cannot_succeed_is_refused_with_the_way_out(engine):
    with closing(engine.Database.connect(":memory:")) as target:
        with pytest.raises(engine.Database.Error, match="mqlite backup"):
            engine.connection.backup("a connection of another library")
        with transaction.atomic("engine"), pytest.raises(engine.Database.Error, match="atomic"):
            engine.connection.backup(target, progress=lambda *_: pytest.fail("it is waiting"))

        engine.connection.backup(target)

        assert target.execute("SELECT * FROM t").fetchall() == []


def test_clone_for_parallel_tests_has_the_commits_of_the_wal(shop, tmp_path):
    shop.creation.clone_test_db("1", verbosity=0)

    assert rows_in(tmp_path / "shop_1.sqlite3") == 1


@posix_only
@pytest.mark.parametrize("suffix", ["", "-wal", "-shm"])
@pytest.mark.parametrize("write", [save, save_atomically, save_many, save_like_the_queue])
def test_connection_whose_file_was_removed_cannot_write(shop, path, suffix, write):
    with as_another_program():
        Path(f"{path}{suffix}").unlink()

    with pytest.raises(OperationalError, match=f"shop.sqlite3{suffix} was replaced or removed"):
        write(shop)

    assert execute(shop, "SELECT * FROM t") == [(1,)]


@posix_only
@pytest.mark.parametrize("write", [save, save_many, save_like_the_queue])
def test_transaction_whose_wal_was_removed_rolls_back(shop, path, write):
    hooks = []

    with pytest.raises(OperationalError, match="can no longer write"), transaction.atomic("shop"):
        write(shop)
        transaction.on_commit(lambda: hooks.append("ran"), "shop")
        Path(f"{path}-wal").unlink()

    assert (execute(shop, "SELECT * FROM t"), hooks) == ([(1,)], [])


@posix_only
@pytest.mark.parametrize(
    ("write", "last"),
    [(save, "INSERT"), (save_atomically, "COMMIT"), (save_like_the_queue, "COMMIT")],
)
def test_commit_during_which_the_wal_is_removed_is_not_reported(shop, path, write, last):
    shop.connection.set_trace_callback(lambda sql: last in sql and Path(f"{path}-wal").unlink())

    with pytest.raises(OperationalError, match="may be lost"):
        write(shop)


@posix_only
def test_new_connection_does_not_mix_a_new_wal_with_the_old_index(shop, path):
    execute(shop, "PRAGMA wal_checkpoint(TRUNCATE)")
    Path(f"{path}-wal").unlink()

    assert "No connection can be opened" in str(Running(lambda: save(connections["shop"])).end())


@posix_only
def test_commit_statement_is_refused_once_the_wal_is_removed(shop, path):
    execute(shop, "BEGIN IMMEDIATE")
    save(shop)
    Path(f"{path}-wal").unlink()

    with pytest.raises(OperationalError, match=r"commits may be lost.* can no longer write"):
        execute(shop, "COMMIT")


@posix_only
def test_process_recovers_once_its_old_connections_are_closed(shop, path):
    shop.close_at = None  # a persistent connection
    Path(f"{path}-wal").unlink()
    with pytest.raises(OperationalError):
        save(shop)

    shop.close_if_unusable_or_obsolete()

    save(shop)
    assert rows_in(path) == 2


@posix_only
def test_persistent_connection_is_kept_until_its_files_change(shop, path):
    shop.close_at = None
    shop.close_if_unusable_or_obsolete()
    assert shop.connection is not None

    Path(f"{path}-wal").unlink()
    shop.close_if_unusable_or_obsolete()

    save(shop)
    assert rows_in(path) == 2


def test_persistent_connection_of_the_parent_is_closed_in_a_fork(shop, monkeypatch):
    shop.close_at = None
    monkeypatch.setattr("django_mqlite.sqlite3.open_files.getpid", lambda: os.getpid() + 1)

    shop.close_if_unusable_or_obsolete()

    assert shop.connection is None


def test_attached_file_gets_wal_mode_although_the_main_one_has_it(open_database, path, tmp_path):
    execute(open_database("first", path), "CREATE TABLE t (a)")

    second = open_database("second", path, init_command=f"ATTACH '{tmp_path / 'other'}' AS other")

    assert execute(second, "PRAGMA other.journal_mode") == [("wal",)]


@posix_only
def test_transaction_does_not_begin_once_the_wal_is_removed(open_database, path):
    """A large transaction would write to the WAL before the check of its commit."""
    execute(open_database("shop", path), "CREATE TABLE t (a)")
    Path(f"{path}-wal").unlink()

    with pytest.raises(OperationalError, match="can no longer write"), transaction.atomic("shop"):
        pytest.fail("The block has run.")
