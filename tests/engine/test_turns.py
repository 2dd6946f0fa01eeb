"""A connection has the turn exactly while it holds the write lock, so no other thread sleeps."""

from contextlib import closing, suppress
from threading import Barrier

import pytest
from django.contrib.auth.models import Group
from django.db import connections, transaction

from django_mqlite.sqlite3.driver import Database
from django_mqlite.sqlite3.statements import WRITE
from tests.support.engines import Running, execute
from tests.support.waiting import wait_until

INSERT = "INSERT INTO t VALUES (3), (4), (5)"
RETURNING = f"{INSERT} RETURNING a"
DUPLICATE = "INSERT INTO t VALUES (1)"
SELECT = "SELECT a FROM t"
FREE, HELD = {"turn": False, "lock": False}, {"turn": True, "lock": True}


@pytest.fixture
def driver(open_database):
    """The driver's connection to a file with two rows and some free pages."""
    engine = open_database(timeout=60, synchronous="OFF")
    engine.ensure_connection()
    engine.connection.executescript("""
        PRAGMA auto_vacuum = INCREMENTAL; VACUUM;
        CREATE TABLE t (a UNIQUE); INSERT INTO t VALUES (1), (2);
        CREATE TABLE auth_group (id INTEGER PRIMARY KEY, name TEXT);
        CREATE TABLE dropped AS SELECT zeroblob(50000); DROP TABLE dropped;
    """)
    return engine.connection


@pytest.fixture
def sleeps(monkeypatch):
    """A list with an item for each time that a writer has slept."""
    sleeps = []
    monkeypatch.setattr(
        "django_mqlite.sqlite3.connection.retry_interval", lambda waited: sleeps.append(waited) or 0
    )
    return sleeps


def state_of(driver):
    path = connections["engine"].settings_dict["NAME"]
    with closing(Database.connect(path, isolation_level=None, timeout=0)) as other:
        try:
            other.execute("BEGIN IMMEDIATE")
        except Database.OperationalError:
            is_locked = True
        else:
            is_locked = False
    return {"turn": driver.writer_queue._holder() is driver, "lock": is_locked}


def run(*statements):
    """Execute statements in this thread's connection; return the cursors, with unread rows."""
    connections["engine"].ensure_connection()
    return [connections["engine"].connection.execute(sql) for sql in statements]


WRITES = [
    RETURNING,
    f"\n\t {RETURNING.lower()}",
    f"/* a\ncomment */ -- another\n{RETURNING}",
    f"; {RETURNING}",
    f"\ufeff{RETURNING}",
    "UPDATE t SET a = a + 10 RETURNING a",
    "DELETE FROM t RETURNING a",
    "REPLACE INTO t VALUES (1), (2) RETURNING a",
    "WITH n (a) AS (VALUES (3), (4)) INSERT INTO t SELECT a FROM n RETURNING a",
    "WITH n AS (SELECT '--')UPDATE t SET a = a + 10 RETURNING a",
    "WITH n AS (SELECT 1 /* ' */) DELETE FROM t RETURNING a",
    "WITH n AS (SELECT 1) REPLACE /**/ INTO t VALUES (1), (2) RETURNING a",
    "/**/ CREATE TABLE u (a)",
    "ANALYZE",
    "REINDEX",
    "PRAGMA user_version = 7",
    "PRAGMA main.application_id(7)",
    "PRAGMA incremental_vacuum",
]
READS = [
    f"/* {INSERT} */ {SELECT}",
    f"-- {INSERT}\n{SELECT}",
    f"/* a */ {SELECT} /* b */ AS updated",
    "WITH n AS (SELECT 'it''s an UPDATE' AS \"delete\", 1 AS [insert], 2 AS `update`) SELECT 1",
    "WITH n AS (SELECT replace('a', 'b', 'c') AS last_update, 1 AS deleted) SELECT 1 -- DELETE",
    f"EXPLAIN {INSERT}",
    "PRAGMA user_version",
    "PRAGMA journal_mode = WAL",
    "PRAGMA wal_checkpoint(PASSIVE)",
    "VACUUM main INTO ':memory:'",
    "BEGIN /* IMMEDIATE */",
]


@pytest.mark.parametrize("sql", WRITES)
def test_write_releases_the_lock_before_its_rows_are_fetched(driver, sql):
    with closing(driver.execute(sql)):
        assert state_of(driver) == FREE


@pytest.mark.parametrize(
    "statements",
    [
        *([sql] for sql in WRITES),
        ["VACUUM"],
        ["PRAGMA wal_checkpoint(TRUNCATE)"],
        ["/**/ BEGIN /**/ IMMEDIATE"],
        ["BEGIN", INSERT],
        ["SAVEPOINT a", "/**/ SAVEPOINT b", INSERT],
    ],
    ids=" ".join,
)
def test_write_waits_for_its_turn_although_the_lock_is_free(driver, statements):
    """The lock is free for a moment whenever one thread passes the turn to the next."""
    driver.writer_queue.enter(driver, deadline=0)

    thread = Running(run, *statements)
    wait_until(lambda: driver.writer_queue._queue or not thread.is_alive(), "the writer to wait")
    has_waited = thread.is_alive()
    driver.writer_queue.leave(driver)

    assert (thread.end(), has_waited) == (None, True)


@pytest.mark.parametrize("sql", READS)
def test_read_does_not_queue_up(driver, sql, monkeypatch):
    monkeypatch.setattr(driver.writer_queue, "enter", lambda *_, **__: pytest.fail("it has waited"))

    driver.execute(sql).fetchall()


@pytest.mark.parametrize("name", [":update", "@delete", "$insert"])
def test_parameter_is_not_a_keyword(name):
    assert not WRITE.match(f"WITH n AS (SELECT {name}) SELECT 1")


@pytest.mark.parametrize(
    ("statements", "end"),
    [
        (["-- comment\nBEGIN EXCLUSIVE"], "END"),
        (["BEGIN", INSERT], "COMMIT"),
        (["BEGIN", SELECT, INSERT], "COMMIT"),
        (["BEGIN", "PRAGMA user_version = 7"], "ROLLBACK"),
        (["BEGIN", RETURNING], "ROLLBACK"),
        (["BEGIN", "SAVEPOINT a", INSERT, "ROLLBACK TO a"], "COMMIT"),
        (["SAVEPOINT a", INSERT], "RELEASE a"),
    ],
    ids=str,
)
def test_transaction_has_the_turn_from_its_first_write_to_its_end(driver, statements, end):
    cursors = run(*statements)
    assert state_of(driver) == HELD

    cursors += run(end)
    assert state_of(driver) == FREE


@pytest.mark.parametrize(
    "write",
    [
        lambda driver: driver.executemany("INSERT INTO t VALUES (?)", [[3], [4]]),
        lambda driver: driver.fetch(RETURNING, ()),
    ],
    ids=["executemany", "fetch"],
)
def test_transaction_that_has_read_takes_the_turn_with_any_write(driver, write):
    run("BEGIN", SELECT)

    write(driver)

    assert state_of(driver) == HELD


@pytest.mark.parametrize(
    "statements",
    [
        ["BEGIN", SELECT],
        ["BEGIN", "CREATE TEMP TABLE u (a)", "INSERT INTO u VALUES (1)"],
        ["ATTACH ':memory:' AS other", "BEGIN", "CREATE TABLE other.u (a)"],
    ],
    ids=str,
)
def test_transaction_without_the_lock_does_not_take_the_turn(driver, statements):
    run(*statements)

    assert state_of(driver) == FREE


def fail_without_autocommit(driver):
    driver.isolation_level = "IMMEDIATE"
    driver.execute(DUPLICATE)


@pytest.mark.parametrize(
    "fail",
    [
        fail_without_autocommit,
        lambda driver: run("BEGIN", DUPLICATE),
        lambda driver: driver.executescript(f"BEGIN; {DUPLICATE}; COMMIT"),
    ],
    ids=["no autocommit", "deferred", "script"],
)
def test_failed_write_keeps_the_turn_of_its_open_transaction(driver, fail):
    with pytest.raises(Database.IntegrityError):
        fail(driver)
    assert state_of(driver) == HELD

    driver.rollback()
    assert state_of(driver) == FREE


def exit_thread(driver):
    raise SystemExit


@pytest.mark.parametrize(
    ("disturb", "error"),
    [
        (lambda driver: 1 / 0, ZeroDivisionError),
        (exit_thread, SystemExit),
        (lambda driver: driver.interrupt(), Database.OperationalError),
    ],
    ids=["error", "exit", "interrupt"],
)
def test_error_between_returned_rows_releases_the_lock(driver, disturb, error):
    driver.text_factory = lambda text: disturb(driver)
    cursor = driver.cursor()

    with pytest.raises(error):
        cursor.execute(f"{RETURNING}, 'text'")

    assert state_of(driver) == FREE
    assert cursor.execute("SELECT 1").fetchall() == [(1,)]


def return_from_executemany(driver):
    cursor = driver.cursor()
    with suppress(Database.ProgrammingError):  # pysqlite3 refuses it after the first row
        cursor.executemany("INSERT INTO t VALUES (?) RETURNING a", [[3]])
    return cursor


@pytest.mark.parametrize(
    "write",
    [
        lambda driver: run(SELECT, RETURNING),
        lambda driver: [*run("BEGIN IMMEDIATE", INSERT, SELECT), driver.commit()],
        lambda driver: [*run("BEGIN IMMEDIATE", INSERT, SELECT), driver.close()],
        lambda driver: [*run("BEGIN IMMEDIATE", RETURNING), driver.close()],
        lambda driver: [*run("BEGIN IMMEDIATE", RETURNING), driver.rollback(), *run(INSERT)],
        lambda driver: [*run("BEGIN IMMEDIATE", RETURNING, "ROLLBACK", INSERT)],
        return_from_executemany,
        lambda driver: driver.executescript(RETURNING),
    ],
    ids=["read", "commit", "close", "close a write", "rollback", "ROLLBACK", "many", "script"],
)
def test_unread_rows_do_not_keep_the_lock(driver, write):
    cursors = write(driver)

    assert state_of(driver) == FREE
    del cursors


def test_script_on_a_closed_connection_does_not_keep_the_turn(driver):
    cursor = driver.cursor()
    driver.close()

    with pytest.raises(Database.ProgrammingError):
        cursor.executescript(INSERT)

    assert state_of(driver) == FREE


def test_checkpoint_reports_busy_if_its_turn_does_not_come(driver, open_database):
    other = open_database("other", connections["engine"].settings_dict["NAME"], timeout=0.01)

    with transaction.atomic("engine"):
        ((is_busy, _, _),) = execute(other, "PRAGMA wal_checkpoint(TRUNCATE)")

    assert is_busy


def create():
    Group.objects.using("engine").create(name="a")


def create_in_deferred_transaction():
    connections["engine"].transaction_mode = "DEFERRED"
    with transaction.atomic("engine"):
        create()


def insert_after_with():
    sql = "WITH n AS (SELECT 'a') INSERT INTO auth_group (name) SELECT * FROM n RETURNING id"
    execute(connections["engine"], sql)


@pytest.mark.parametrize("write", [create, create_in_deferred_transaction, insert_after_with])
def test_threads_of_one_process_never_sleep(driver, sleeps, write):
    connected = Barrier(8, action=sleeps.clear, timeout=60)

    def read_and_write():
        run(SELECT)
        connected.wait()
        for _ in range(25):
            Group.objects.using("engine").first()
            write()

    threads = [Running(read_and_write) for _ in range(8)]

    assert [thread.end() for thread in threads] == [None] * 8
    assert (len(sleeps), Group.objects.using("engine").count()) == (0, 200)


@pytest.mark.parametrize(
    "sql",
    ["CREATE TABLE IF NOT EXISTS t (a)", "DROP TABLE IF EXISTS u", "INSERT INTO u VALUES (1)"],
)
def test_deferred_transaction_has_no_turn_after_a_write_without_effect(driver, sql):
    driver.execute("BEGIN")

    with suppress(Database.OperationalError):
        driver.execute(sql)

    assert state_of(driver) == FREE
