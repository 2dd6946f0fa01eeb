"""The connection that a request leaves to the next one."""

import os
import shutil
import sqlite3
import subprocess
import sys
import threading
from contextlib import closing, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
from django.db import OperationalError, connections, transaction
from django.db.backends.signals import connection_created

from django_mqlite.sqlite3 import spares
from django_mqlite.sqlite3.driver import Database
from django_mqlite.utils.spares import Spares
from tests.support.engines import Running, as_another_program, execute
from tests.support.small_site import Sites
from tests.support.systems import posix_only
from tests.support.waiting import HOUR, PATIENCE, wait_until

INSERT = "INSERT INTO t VALUES (1)"


@pytest.fixture(autouse=True)
def _no_time_limits(monkeypatch):
    monkeypatch.setattr(spares, "MAX_IDLE", HOUR)
    monkeypatch.setattr(spares, "MAX_AGE", HOUR)


@pytest.fixture
def site(engine):
    engine.close()
    return engine


@pytest.fixture
def path(site):
    return site.settings_dict["NAME"]


def request(wrapper, view=INSERT):
    """Run a statement or a function, end the request, and return the driver's connection."""
    wrapper.ensure_connection()
    driver = wrapper.connection
    view(wrapper) if callable(view) else execute(wrapper, view)
    wrapper.close_if_unusable_or_obsolete()
    return driver


def has_wal(path):
    return Path(f"{path}-wal").exists()


def rows_in(path):
    """Count the rows in the file alone."""
    with closing(Database.connect(f"{path.as_uri()}?immutable=1", uri=True)) as file:
        return file.execute("SELECT count(*) FROM t").fetchall()[0][0]


def test_next_request_gets_the_connection_and_the_usual_signal(site):
    created = []
    connection_created.connect(receiver := lambda connection, **_: created.append(connection))

    drivers = {request(site) for _ in range(3)}

    connection_created.disconnect(receiver)
    assert (len(drivers), created, site.connection) == (1, [site] * 3, None)


def test_connection_outlives_the_thread_of_its_request(site):
    drivers = []
    thread = threading.Thread(target=lambda: drivers.append(request(connections[site.alias])))
    thread.start()
    thread.join()

    assert request(site) is drivers[0]


def test_concurrent_requests_never_share_a_connection(site):
    spare, other = request(site), site.copy()
    site.ensure_connection()

    assert site.connection is spare
    assert request(other) is not spare


def test_newest_spare_is_taken_so_that_surplus_ones_expire(site):
    (other := site.copy()).ensure_connection()
    request(site)

    assert request(other) is request(site)


def in_atomic(wrapper):
    with transaction.atomic(wrapper.alias), transaction.atomic(wrapper.alias):
        execute(wrapper, INSERT)


def fail(wrapper):
    with pytest.raises(OperationalError):
        execute(wrapper, "SELECT nothing FROM nowhere")


def pragma_with_executemany(wrapper):
    with suppress(Database.Error):
        wrapper.connection.executemany("PRAGMA cache_size = 7", [()])


def driver_call(name, *arguments):
    return lambda wrapper: getattr(wrapper.connection, name)(*arguments)


def driver_attribute(name, value):
    return lambda wrapper: setattr(wrapper.connection, name, value)


HARMLESS = {
    "read": "/* a comment */ select * from t",
    "common table": "WITH x AS (SELECT 1) SELECT * FROM x",
    "pragma that reads": "PRAGMA data_version",
    "transaction": in_atomic,
    "executemany": driver_call("executemany", INSERT, [()]),
}
CHANGES = {
    "pragma": "PRAGMA foreign_keys = OFF",
    "pragma with parentheses": "PRAGMA cache_size(7)",
    "explained pragma": "EXPLAIN PRAGMA cache_size = 7",
    "pragma with executemany": pragma_with_executemany,
    "temporary table": "CREATE TEMP TABLE scratch (a)",
    "table in temp": "CREATE TABLE temp.scratch (a)",
    "attached": "ATTACH ':memory:' AS other",
    "script": driver_call("executescript", "SELECT 1; PRAGMA cache_size = 7"),
    "open transaction": "BEGIN IMMEDIATE",
    "no autocommit": lambda wrapper: (wrapper.set_autocommit(False), execute(wrapper, INSERT)),
    "error": fail,
    "function": driver_call("create_function", "tenant", 0, lambda: "ann"),
    "authorizer": driver_call("set_authorizer", lambda *_: 0),
    "interrupt": driver_call("interrupt"),
    "closed driver": driver_call("close"),
    "other cursor": driver_call("cursor", Database.Cursor),
    "row factory": driver_attribute("row_factory", Database.Row),
    "text factory": driver_attribute("text_factory", bytes),
    "timeout": driver_attribute("timeout", 600),
    "replaced method": driver_attribute("commit", lambda: None),
    "shared": lambda wrapper: wrapper.inc_thread_sharing(),
}


@pytest.mark.parametrize("view", HARMLESS.values(), ids=HARMLESS)
def test_connection_that_has_only_used_rows_is_reused(site, view):
    assert request(site, view) is request(site)


@pytest.mark.parametrize("view", CHANGES.values(), ids=CHANGES)
def test_changed_connection_is_closed(site, path, view):
    request(site, view)

    assert not has_wal(path)


def test_connection_of_an_unfinished_atomic_block_is_closed(site, path):
    with transaction.atomic(site.alias):
        site.connection.commit()
        site.close_if_unusable_or_obsolete()

        assert not has_wal(path)


def test_connection_that_another_thread_has_opened_is_closed(site, path):
    opened, may_end = threading.Event(), threading.Event()
    site.inc_thread_sharing()
    thread = Running(lambda: (site.ensure_connection(), opened.set(), may_end.wait()))
    opened.wait()
    site.dec_thread_sharing()

    request(site)

    assert not has_wal(path)  # or the end of that thread would close it during a request
    may_end.set()
    assert thread.end() is None


def test_connection_that_a_subclass_has_wrapped_is_closed(site, path):
    class Proxy:
        def __init__(self, driver):
            self.driver = driver

        def __getattr__(self, name):
            return getattr(self.driver, name)

        def __hash__(self):
            return hash(self.driver)

        def __eq__(self, other):
            return self.driver == other

    request(site, lambda wrapper: setattr(wrapper, "connection", Proxy(wrapper.connection)))

    assert not has_wal(path)


def test_half_read_cursor_ends_with_its_request(site, path):
    execute(site, "INSERT INTO t VALUES (1), (2), (3)")
    site.close()
    cursor = site.cursor()
    first = request(site, lambda _: cursor.execute("SELECT * FROM t").fetchone())
    with closing(Database.connect(path, isolation_level=None)) as other:
        other.execute(INSERT)

    assert execute(site, "SELECT count(*) FROM t") == [(4,)]  # not the cursor's snapshot
    assert site.connection is first
    with pytest.raises(Database.ProgrammingError, match="closed"):
        cursor.cursor.execute(INSERT)


@pytest.mark.parametrize(
    ("options", "is_reused"),
    [
        ({"init_command": "PRAGMA cache_size = 7; "}, True),
        ({"init_command": "SELECT 1"}, False),
        ({"init_command": "PRAGMA temp.cache_size = 7"}, False),
        ({"init_command": "PRAGMA locking_mode = EXCLUSIVE"}, False),
        ({"journal_mode": "DELETE"}, False),
    ],
)
def test_only_plain_connections_in_wal_mode_are_reused(open_database, options, is_reused):
    wrapper = open_database(**options)

    assert (request(wrapper, "SELECT 1") is request(wrapper, "SELECT 1")) == is_reused
    assert len(spares._spares) == is_reused


@pytest.mark.parametrize(
    "options",
    [
        {"timeout": 1},
        {"timeout": 60, "init_command": "PRAGMA query_only = ON"},
        {"timeout": 60, "journal_mode": None},
    ],
)
def test_alias_with_other_options_gets_no_spare(site, path, open_database, options):
    assert request(site) is not request(open_database("other", path, **options), "SELECT 1")


def test_old_connection_is_closed(site, path, monkeypatch):
    request(site, lambda _: monkeypatch.setattr(spares, "MAX_AGE", 0))

    assert not has_wal(path)


def test_request_after_a_migration_sees_the_new_tables(site, path):
    request(site)
    with closing(Database.connect(path)) as other:
        other.execute("CREATE UNIQUE INDEX once ON t (a)")

    assert execute(site, f"{INSERT} ON CONFLICT (a) DO NOTHING RETURNING a") == []


@posix_only
def test_request_follows_a_symbolic_link_to_its_new_target(open_database, tmp_path):
    link = tmp_path / "current"
    wrapper = open_database(name=link)

    for target in ("first", "second"):
        (tmp_path / "next").symlink_to(target)
        with as_another_program():
            (tmp_path / "next").replace(link)
        request(wrapper, "SELECT 1")

    assert (tmp_path / "second").exists()


@posix_only
def test_no_spare_writes_to_a_wal_that_was_removed(site, path):
    other = site.copy()
    other.ensure_connection()
    old = {request(site), request(other)}
    with as_another_program():
        for suffix in ("-wal", "-shm"):
            Path(f"{path}{suffix}").unlink()

    assert request(site) not in old


@posix_only
def test_spare_copies_no_removed_wal_into_the_file(site, path):
    with closing(Database.connect(path)) as other:
        other.execute("SELECT * FROM t").fetchall()
        request(site)
        with as_another_program():
            Path(f"{path}-wal").unlink()

        site.close()

        assert rows_in(path) == 0


# Closing


def test_spare_that_nobody_takes_is_closed(site, path, monkeypatch):
    monkeypatch.setattr(spares, "MAX_IDLE", 0.01)

    request(site)

    wait_until(lambda: not has_wal(path), "the spare to be closed")
    assert rows_in(path) == 1


@pytest.mark.parametrize("reason", [None, "Litestream", "no checkpoints"])
def test_spare_completes_the_file_although_another_connection_is_open(site, path, reason):
    if reason == "Litestream":
        path.with_name(f".{path.name}-litestream").mkdir()
    elif reason:
        site.settings_dict["OPTIONS"]["init_command"] = "PRAGMA wal_autocheckpoint = 0"
    with closing(Database.connect(path)) as other:
        other.execute("SELECT * FROM t").fetchall()
        request(site)

        site.close()

        assert rows_in(path) == (0 if reason else 1)


def test_number_of_spares_is_limited(open_database, tmp_path):
    for number in range(spares.MAX_SPARES + 2):
        request(open_database(f"tenant{number}", synchronous="OFF"), "SELECT 1")

    are_open = [has_wal(tmp_path / f"tenant{n}.sqlite3") for n in range(spares.MAX_SPARES + 2)]
    assert are_open == [False] * 2 + [True] * spares.MAX_SPARES


def fork(_):
    if (child := os.fork()) == 0:
        os._exit(0)
    os.waitpid(child, 0)


CLOSING = {
    "close": lambda path: connections["engine"].close(),
    "close_all in a new thread": lambda path: Running(lambda: None).end(),
    "copy": lambda path: shutil.copy(path, path.with_name("copy")),
    "copy of the directory": lambda path: shutil.copytree(path.parent, f"{path.parent}-copy"),
    "move": lambda path: path.rename(path.with_name("moved")),
    "delete": lambda path: path.unlink(),
}


@pytest.mark.parametrize("action", CLOSING.values(), ids=CLOSING)
def test_spares_are_closed_on_demand(site, path, action):
    request(site)
    assert has_wal(path)

    action(path)

    assert not has_wal(path)
    assert all(rows_in(file) == 1 for file in path.parent.iterdir())


def test_listing_another_directory_closes_no_spare(site, path):
    request(site)

    assert list(Path(__file__).parent.iterdir())
    assert has_wal(path)


WITHOUT_THE_APP = """
import shutil, sys
from django.conf import settings
settings.configure(DATABASES={"default": {"ENGINE": "django_mqlite.sqlite3", "NAME": sys.argv[1]}})
from django.db import close_old_connections, connection
connection.cursor().execute("INSERT INTO t VALUES (1)")
close_old_connections()
shutil.copy(*sys.argv[1:])
"""


def test_copy_is_complete_in_a_project_with_only_the_engine(subprocesses, path):
    subprocess.run([sys.executable, "-c", WITHOUT_THE_APP, path, f"{path}.copy"], check=True)

    assert rows_in(Path(f"{path}.copy")) == 1


def test_spares_expire_after_a_fork_without_pythons_hooks():
    kept, closed = Spares("test"), threading.Event()
    kept._watcher, kept._pid = threading.current_thread(), os.getppid()  # as uWSGI leaves them

    kept.put(SimpleNamespace(close=closed.set), seconds=0)

    assert closed.wait(PATIENCE)


def test_spare_that_fails_to_close_keeps_no_other_open():
    kept, closed = Spares("test"), threading.Event()

    for close in (lambda: 1 / 0, closed.set):
        kept.put(SimpleNamespace(close=close), seconds=0)

    assert closed.wait(PATIENCE)


def test_sqlite3_can_open_the_file_after_a_request(site, path):
    request(site)

    with closing(sqlite3.connect(path)) as other:  # refused while pysqlite3 has the file open
        assert other.execute("SELECT * FROM t").fetchall() == [(1,)]


@posix_only
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize(
    "start",
    [
        fork,
        lambda _: subprocess.run(["true"], check=True),
        lambda _: os.system("true"),
        lambda _: os.waitpid(os.posix_spawnp("true", ["true"], os.environ), 0),
    ],
    ids=["fork", "subprocess", "system", "spawn"],
)
def test_new_process_finds_no_spare(subprocesses, site, path, start):
    request(site)

    start(site)

    assert not has_wal(path)


@posix_only
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_fork_ends_the_thread_and_the_reuse_of_open_connections(subprocesses, site, path):
    other = site.copy()
    other.ensure_connection()
    request(site)

    fork(site)

    assert "mqlite-spares" not in [thread.name for thread in threading.enumerate()]
    request(other)
    assert not has_wal(path)


REQUEST = "query('INSERT INTO t VALUES (1)'), connection.close_if_unusable_or_obsolete()"
MODULE = "sys.modules['django_mqlite.sqlite3.spares']"
EXITS = {
    "exit": REQUEST,
    "request during the exit": f"{REQUEST}, __import__('atexit').register(lambda: ({REQUEST}))",
    "first request during the exit": f"__import__('atexit').register(lambda: ({REQUEST}))",
    "child": (
        f"(p := __import__('multiprocessing').get_context('fork').Process(target=lambda: "
        f"({REQUEST}))).start(), p.join()"
    ),
}


@posix_only
@pytest.mark.parametrize("code", EXITS.values(), ids=EXITS)
def test_process_leaves_no_wal_at_its_exit(subprocesses, path, code):
    with Sites() as sites:
        web = sites.start(path)
        web(f"query('SELECT 1'), connection.close(), setattr({MODULE}, 'MAX_IDLE', 3600)")
        web(code)

        assert web.process.communicate()[1] == ""

    assert (has_wal(path), rows_in(path)) == (False, code.count("INSERT"))


def test_uwsgi_without_threads_keeps_no_spare(site, path, monkeypatch):
    monkeypatch.setitem(sys.modules, "uwsgi", SimpleNamespace(has_threads=0))

    request(site)

    assert not has_wal(path)


def test_process_that_cannot_start_a_thread_keeps_no_spare(site, path, monkeypatch):
    def refuse(thread):
        raise RuntimeError("can't start new thread")

    wait_until(lambda: spares._spares._watcher is None, "the thread of an earlier test to end")
    monkeypatch.setattr(threading.Thread, "start", refuse)

    request(site)

    assert not has_wal(path)
