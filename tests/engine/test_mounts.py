"""Containers that mount only the database file, as real mount namespaces; network file systems."""

import sqlite3
from contextlib import closing
from io import BytesIO

import pytest
from django.db import OperationalError

from django_mqlite import other_apps
from django_mqlite.checks.sqlite import check_journal_mode
from django_mqlite.conf import sqlite_options
from django_mqlite.sqlite3.driver import Database
from django_mqlite.sqlite3.mounts import network_file_system
from django_mqlite.utils.platforms import system
from tests.support.engines import execute
from tests.support.launchers import skip_without_containers
from tests.support.small_site import Sites

MOUNT = 'mount --bind "$0" "$1" && shift && exec "$@"'
MODE = "query('PRAGMA journal_mode')[0][0]"
WAL = {"journal_mode": "WAL"}
"""The options with which the engine behaves as it did up to 0.5.0."""


@pytest.fixture
def host(tmp_path):
    """The file on the host, where `migrate` has put it into WAL mode."""
    with closing(sqlite3.connect(tmp_path / "db")) as connection:
        connection.executescript("PRAGMA journal_mode = WAL; CREATE TABLE orders (a)")
    return tmp_path / "db"


@pytest.fixture
def start(subprocesses, host, tmp_path):
    """Start a process in the container of this name."""
    skip_without_containers()

    def start(container, **database):
        path = tmp_path / f"the {container}" / "db"
        path.parent.mkdir(exist_ok=True)
        path.touch()
        launcher = ["unshare", "--map-root-user", "--mount", "sh", "-c", MOUNT, host, path]
        return sites.start(path, launcher=launcher, **database)

    with Sites() as sites:
        yield start


def kill(site):
    """Kill the process, and return its log."""
    site.process.kill()
    return site.process.communicate()[1]


def orders_in(path):
    with closing(sqlite3.connect(path)) as connection:
        return len(connection.execute("SELECT * FROM orders").fetchall())


def test_two_containers_keep_all_orders_and_warn_once(start, host):
    web, worker = start("web"), start("worker")

    for _ in range(5):
        web("save(), connection.close()")
        worker("save()")

    assert "can corrupt the database" in web("checks()['mqlite.W049']")
    assert [kill(site).count("mount that directory") for site in (web, worker)] == [1, 1]
    assert orders_in(host) == 10


def test_commands_warn_once_of_the_mount_and_succeed(start):
    web = start("web")
    web("manage('migrate')")

    for command in ("health", "doctor"):
        assert web(f"manage('mqlite', '{command}').count('can corrupt the database')") == "1"


def test_upgraded_container_starts_and_keeps_its_wal(start, host):
    old, new = start("web", OPTIONS=WAL), start("web")
    assert old("save()") == "1"
    assert new(f"save(), {MODE}, connection.close()") == "(2, 'wal', None)"
    kill(old)

    assert new(f"save(), {MODE}") == "(3, 'delete')"
    assert orders_in(host) == 3


def test_container_waits_for_the_host_to_leave_wal_mode_for_good(start, host, open_database):
    web, command = start("web", OPTIONS={"timeout": 0.05}), open_database(name=host)
    execute(command, "INSERT INTO orders VALUES (2)")
    for _ in range(2):
        assert "mount that directory" in web("save()")
    command.close()

    assert web("save()") == "2"
    execute(command, "INSERT INTO orders VALUES (2)")

    assert (web("save()"), orders_in(host)) == ("4", 4)
    assert "has mounted" in next(check_journal_mode(command)).hint
    assert execute(open_database("moved", host, **WAL), "PRAGMA journal_mode") == [("wal",)]


def test_dbrestore_keeps_a_mounted_file_out_of_wal_mode(start, host, open_database):
    backup, web = BytesIO(host.read_bytes()), start("web")
    assert web("save(), save()") == "(1, 2)"
    command = open_database(name=host, timeout="20s")

    other_apps._restore_dump(command, backup)

    execute(command, "INSERT INTO orders VALUES (2)")
    assert (web(f"save(), {MODE}"), orders_in(host)) == ("(2, 'delete')", 2)


def test_project_that_sets_wal_mode_with_a_query_keeps_it(start):
    first, second = start("web"), start("web")

    assert first("query('PRAGMA journal_mode = WAL')") == "[('wal',)]"

    assert (second(f"save(), {MODE}"), first("save()")) == ("(1, 'wal')", "2")


def test_sqlite_options_on_a_mounted_file_are_warned_of(start):
    web = start("web", ENGINE="django.db.backends.sqlite3", OPTIONS=sqlite_options())

    assert "commits are lost" in web("checks()['mqlite.W049']")
    assert web("save()") == "1"
    assert "commits are lost" in kill(web)


@pytest.fixture
def move_to(monkeypatch):
    """Pretend that all files are on a file system of this type."""

    def move_to(kind):
        monkeypatch.setattr(system, "file_system_of", lambda directory: kind)
        network_file_system.cache_clear()

    yield move_to
    network_file_system.cache_clear()


@pytest.mark.parametrize(
    ("kind", "options", "mode"),
    [("nfs4", {}, "delete"), ("virtiofs", {}, "delete"), ("nfs4", WAL, "wal"), ("xfs", {}, "wal")],
)
def test_file_on_a_network_has_no_wal_by_default(host, open_database, move_to, kind, options, mode):
    move_to(kind)

    site = open_database(name=host, **options)

    assert execute(site, "PRAGMA journal_mode") == [(mode,)]
    assert not list(check_journal_mode(site))  # mqlite.W009 reports the file system


def test_file_server_stays_out_of_wal_mode_too(host, open_database, move_to):
    move_to("cifs")
    execute(open_database("client", host), "INSERT INTO orders VALUES (1)")
    move_to("ext4")

    server = open_database("server", host)

    assert execute(server, "PRAGMA journal_mode") == [("delete",)]
    assert "network file system" in next(check_journal_mode(server)).hint


def test_locked_file_on_a_network_gets_the_right_advice(tmp_path, open_database, move_to):
    move_to("nfs")

    with closing(Database.connect(tmp_path / "engine.sqlite3")) as other:
        other.execute("BEGIN EXCLUSIVE")
        with pytest.raises(OperationalError, match=r"is on a network file system.* a local disk"):
            open_database(timeout=0).ensure_connection()


def test_hidden_list_of_mounts_counts_as_a_local_disk(host, open_database, move_to, monkeypatch):
    move_to(None)
    monkeypatch.setattr(system, "file_system_of", lambda directory: (directory / "none").stat())

    assert execute(open_database(name=host), "PRAGMA journal_mode") == [("wal",)]
