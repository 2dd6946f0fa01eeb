"""With CONN_MAX_AGE=0, busy handlers reuse PostgreSQL sessions, which behave like new ones."""

import os
import sys
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from functools import partial
from threading import Barrier, Lock
from typing import Any

import pytest
from django.db import (
    DataError,
    OperationalError,
    ProgrammingError,
    close_old_connections,
    connection,
    connections,
    transaction,
)
from django.db.backends.signals import connection_created

from django_mqlite.models import Message
from django_mqlite.transactions.stale_connections import is_readable
from django_mqlite.worker.surroundings import reuse_fallback
from tests.support import postgresql, runs
from tests.support.engines import Running, execute
from tests.support.steps import function_of, run_handler, run_worker
from tests.support.transactions import another_connection
from tests.support.waiting import HOUR, PATIENCE, wait_until

psycopg = pytest.importorskip("psycopg")
spare_sessions = pytest.importorskip("django_mqlite.worker.surroundings.spare_sessions")

pytestmark = [
    pytest.mark.postgresql_only("SQLite has no sessions"),
    pytest.mark.django_db(transaction=True),
]


@pytest.fixture(autouse=True)
def _no_time_limits(queue, monkeypatch):
    for name in ("MAX_IDLE", "MAX_AGE", "ANSWER_TIMEOUT"):
        monkeypatch.setattr(spare_sessions, name, HOUR)
    monkeypatch.setattr(spare_sessions, "_databases", {})


def sql(statement: Any, params: Any = None, *, using: str = "default") -> list[tuple]:
    return execute(connections[using], statement, params)


def pid(using: str = "default") -> int:
    return sql("SELECT pg_backend_pid()", using=using)[0][0]


def driver() -> Any:
    connection.ensure_connection()
    return connection.connection


def is_open(session: int) -> bool:
    with another_connection() as other:
        return bool(
            other.execute("SELECT FROM pg_stat_activity WHERE pid = %s", [session]).rowcount
        )


def deliver(*steps: Callable[[], Any], flavour: str = "plain", **options: Any) -> list[Any]:
    """Run each step as one delivery of a worker; return what the steps have returned."""
    Message.objects.enqueue_many("jobs", list(range(len(steps))))
    results = []

    def work(message):
        if message.delivery_count == 1:
            results.append(steps[message.data]())

    run_handler(function_of(flavour, work), atomic=flavour == "atomic", **options)
    return results


def is_reused_after(step: Callable[[], object]) -> bool:
    first, second = deliver(lambda: (pid(), step())[0], pid)
    return first == second


@pytest.fixture
def create():
    """Run a statement now, and another one after the test."""
    undo = []

    def create(statement: str, drop: str) -> None:
        sql(statement)
        undo.append(drop)

    yield create
    for drop in reversed(undo):
        sql(drop)


@pytest.fixture
def role(create):
    create("CREATE ROLE clerk IN ROLE pg_read_all_data, pg_write_all_data", "DROP ROLE clerk")
    return "clerk"


@pytest.fixture
def other_alias(monkeypatch, django_db_blocker):
    """An alias for another database, which has no queue."""
    name = postgresql.create_database()
    monkeypatch.setitem(connections.settings, "other", {**connection.settings_dict, "NAME": name})
    with django_db_blocker.unblock():
        yield "other"
    with suppress(AttributeError):  # only other threads may have used it
        del connections["other"]
    postgresql.drop_database(name)


# Who gains


@pytest.mark.parametrize("flavour", ["plain", "atomic", "async"])
def test_deliveries_share_one_session_until_the_worker_ends(flavour):
    first, *others = deliver(pid, pid, pid, flavour=flavour)

    assert others == [first, first]
    wait_until(lambda: not is_open(first), "the session to end")


@pytest.mark.parametrize("close", [close_old_connections, connections.close_all])
def test_handler_that_closes_its_connection_gets_a_reset_session(close):
    def work():
        sql("SET search_path = nowhere")
        close()
        return pid(), sql("SHOW search_path")

    first, second = deliver(work, work)

    assert first == second == (first[0], sql("SHOW search_path"))


def test_workflow_runs_share_one_session(make_queue):
    make_queue("default")
    started = [runs.start(lambda flow: [flow.step(name, pid) for name in "ab"]) for _ in range(3)]

    run_worker()

    assert len({session for run in started for session in runs.value_of(run)}) == 1


def test_each_alias_keeps_its_own_session(other_alias):
    def work():
        return pid(), pid(other_alias)

    first, second = deliver(work, work)

    assert first == second
    assert len(set(first)) == 2


def test_setting_turns_reuse_off(settings):
    settings.MQLITE = {"REUSE_SESSIONS": False}

    assert not is_reused_after(pid)


def test_persistent_connection_is_neither_reset_nor_kept_after_close(monkeypatch):
    monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", None)

    _, path = deliver(lambda: sql("SET search_path = a, public"), lambda: sql("SHOW search_path"))

    assert path == [("a, public",)]
    assert not is_reused_after(connections.close_all)


# The reset


SERVER_STATE = {
    "SET search_path = nowhere": "SHOW search_path",
    "SET TIME ZONE 'Asia/Tokyo'": "SHOW TimeZone",
    "SET client_encoding = LATIN1": "SELECT 'é€'",
    "SET default_transaction_read_only = on": "SHOW transaction_read_only",
    "SET ROLE clerk": "SELECT current_user",
    "SET SESSION AUTHORIZATION clerk": "SELECT session_user",
    "SELECT pg_advisory_lock(7)": "SELECT objid FROM pg_locks WHERE objid = 7",
    "DECLARE held CURSOR WITH HOLD FOR SELECT 1": "SELECT name FROM pg_cursors",
    "LISTEN news": "SELECT pg_listening_channels()",
    "PREPARE one AS SELECT 1": "SELECT name FROM pg_prepared_statements",
}


def test_next_delivery_finds_the_state_of_a_new_session(role):
    def read_state():
        return pid(), *map(sql, SERVER_STATE.values())

    steps = [step for change in SERVER_STATE for step in (partial(sql, change), read_state)]
    before, *results = deliver(read_state, *steps)

    assert dict(zip(SERVER_STATE, results[1::2], strict=True)) == dict.fromkeys(
        SERVER_STATE, before
    )


def test_temporary_table_neither_reaches_nor_restricts_the_next_delivery():
    def use_own():
        return sql("SET temp_buffers = '64MB'") or sql("SELECT to_regclass('scratch')")

    _, tables = deliver(lambda: sql("CREATE TEMP TABLE scratch AS SELECT 1"), use_own)

    assert tables == [(None,)]


def test_next_delivery_has_no_last_value_of_a_sequence(create):
    create("CREATE SEQUENCE tickets", "DROP SEQUENCE tickets")

    def read():
        session = pid()
        with pytest.raises(OperationalError, match="not yet defined"):
            sql("SELECT lastval()")
        return session

    first, second = deliver(lambda: sql("SELECT nextval('tickets')") and pid(), read)

    assert first == second


def test_lock_is_released_although_no_later_delivery_connects():
    def wait_for_lock():
        with another_connection() as other:
            other.execute(f"SET lock_timeout = {int(PATIENCE * 1000)}")
            return other.execute("SELECT pg_advisory_lock(7)").rowcount

    assert deliver(lambda: sql("SELECT pg_advisory_lock(7)"), wait_for_lock)[1] == 1


def test_next_delivery_finds_the_state_of_a_new_driver():
    notices = []

    def read_state():
        new = driver()
        new.execute("DO $$ BEGIN RAISE NOTICE 'hello'; END $$")
        flags = new.isolation_level, new.read_only, new.deferrable, new.prepare_threshold
        return pid(), flags, new.execute("SELECT 1.5").fetchall(), list(new.notifies(timeout=0))

    def change():
        used = driver()
        used.execute("LISTEN news")
        with another_connection() as other:
            other.execute("NOTIFY news")
        assert is_readable(used, PATIENCE)
        used.add_notice_handler(notices.append)
        used.adapters.register_loader("numeric", psycopg.types.string.TextLoader)
        used.row_factory, used.prepare_threshold = psycopg.rows.dict_row, 0
        used.isolation_level, used.read_only, used.deferrable = 4, True, True

    before, _, after = deliver(read_state, change, read_state)

    assert after == before
    assert notices == []


def test_options_apply_to_a_reused_session(role, monkeypatch):
    options = {
        "assume_role": role,
        "isolation_level": psycopg.IsolationLevel.SERIALIZABLE,
        "options": "-c work_mem=7MB -c TimeZone=Asia/Tokyo",
        "server_side_binding": True,
        "prepare_threshold": 0,
    }
    monkeypatch.setitem(connection.settings_dict, "OPTIONS", options)

    def read_state():
        with transaction.atomic():
            names = ["role", "transaction_isolation", "work_mem", "TimeZone"]
            values = [sql("SELECT current_setting(%s)", [name])[0][0] for name in names]
        return pid(), values, sql("SELECT count(*) > 0 FROM pg_prepared_statements")

    first, second = deliver(read_state, read_state)

    assert first == second == (first[0], [role, "serializable", "7MB", "UTC"], [(True,)])


def test_role_of_the_login_survives_the_reset(role, monkeypatch):
    monkeypatch.setitem(connection.settings_dict, "OPTIONS", {"options": f"-c role={role}"})

    def read_state():
        return pid(), sql("SELECT current_user")

    first, second = deliver(read_state, read_state)

    assert first == second == (first[0], [(role,)])


def test_connection_created_is_sent_for_each_delivery():
    def configure(connection, **_):
        execute(connection, "SET work_mem = '7MB'")

    def read_state():
        return pid(), sql("SHOW work_mem")

    connection_created.connect(configure)
    try:
        first, second = deliver(read_state, read_state)
    finally:
        connection_created.disconnect(configure)

    assert first == second == (first[0], [("7MB",)])


def test_cursor_of_an_earlier_delivery_cannot_reach_the_session():
    cursors = []

    def use_old_cursor():
        session = pid()
        with pytest.raises(psycopg.OperationalError, match="closed"):
            cursors[0].execute("SELECT 1")
        cursors[0].connection.cancel_safe()
        cursors[0].connection.close()
        return session

    first, *others = deliver(
        lambda: cursors.append(driver().cursor()) or pid(), use_old_cursor, pid
    )

    assert others == [first, first]


def test_reused_session_needs_no_query_for_its_time_zone(monkeypatch):
    monkeypatch.setitem(connection.settings_dict, "OPTIONS", {"options": "-c TimeZone=Asia/Tokyo"})

    def last_statement():
        session = driver().info.backend_pid
        with another_connection() as other:
            activity = other.execute("SELECT query FROM pg_stat_activity WHERE pid = %s", [session])
            return activity.fetchone()[0]

    first, second = deliver(last_statement, last_statement)

    assert "set_config('TimeZone'" in first
    assert "RESET ALL" in second


# Custom settings


DEFINITIONS = {
    "SET": lambda: sql("SET app.tenant = 1"),
    "quoted": lambda: sql('set session "app"."tenant" to 1'),
    "SET LOCAL": lambda: sql("BEGIN; SET LOCAL app.tenant = 1; COMMIT"),
    "set_config": lambda: sql("SELECT set_config('app.tenant', '1', true)"),
    "comment": lambda: sql("SET /* of this task */ app.tenant = 1"),
    "computed name": lambda: sql("SELECT set_config('app' || '.tenant', '1', true)"),
    "parameters": lambda: sql("SELECT set_config(%s, %s, false)", ["app.tenant", "1"]),
    "callproc": lambda: connection.cursor().callproc("set_config", ["app.tenant", "1", False]),
    "executemany": lambda: connection.cursor().executemany("SET app.tenant = %s", [[1]]),
    "bytes": lambda: driver().execute(b"SET app.tenant = 1"),
}


def tenant() -> str | None:
    return sql("SELECT current_setting('app.tenant', true)")[0][0]


def test_custom_setting_is_null_in_the_next_delivery():
    results = deliver(*[step for define in DEFINITIONS.values() for step in (define, tenant)])

    assert dict(zip(DEFINITIONS, results[1::2], strict=True)) == dict.fromkeys(DEFINITIONS)


@pytest.mark.parametrize(
    "body",
    [
        "LANGUAGE plpgsql AS $$ BEGIN SET app.tenant = 1; RETURN ''; END $$",
        "RETURN set_config('app.tenant', '1', true)",
        "SET app.tenant = 1 RETURN ''",
    ],
)
def test_custom_setting_of_a_function_is_null_in_the_next_delivery(create, body):
    create(f"CREATE FUNCTION enter() RETURNS text {body}", "DROP FUNCTION enter")

    _, value = deliver(lambda: sql("SELECT enter()"), tenant)

    assert value is None


def test_policy_shows_no_rows_to_a_delivery_without_a_tenant(create, role, caplog):
    caplog.set_level("INFO", "django_mqlite.worker")
    create("CREATE TABLE orders AS SELECT generate_series(1, 2) AS tenant", "DROP TABLE orders")
    sql("ALTER TABLE orders ENABLE ROW LEVEL SECURITY")
    sql("CREATE POLICY own ON orders USING (tenant = current_setting('app.tenant', true)::int)")

    def read():
        return sql(f"SET ROLE {role}") or sql("SELECT tenant FROM orders")

    def read_as_tenant():
        sql("DO $$ BEGIN EXECUTE 'SET ' || 'app.tenant = 2'; END $$")  # no pattern finds this
        return read()

    assert deliver(read_as_tenant, read) == [[(2,)], []]
    assert caplog.text.count("are not reused") == 1


# Sessions that are not reused


def fail(statement: str) -> None:
    with suppress(ProgrammingError, DataError):
        sql(statement)


def fork() -> None:
    if (child := os.fork()) == 0:
        os._exit(0)
    os.waitpid(child, 0)


STEPS = {
    "data error": (lambda: fail("SELECT 1 / 0"), True),
    "enqueue": (lambda: Message.objects.enqueue("jobs", None, delay=HOUR), True),
    "other error": (lambda: fail("SELECT nothing"), False),
    "seed": (lambda: sql("SELECT setseed(0.5)"), False),
    "cancel": (lambda: driver().cancel(), False),
    "cancel_safe": (lambda: driver().cancel_safe(), False),
    "transaction": (lambda: sql("BEGIN") or connection.close(), False),
    "other cursors": (lambda: setattr(driver(), "cursor_factory", psycopg.ClientCursor), False),
}


@pytest.mark.parametrize(("step", "is_reused"), STEPS.values(), ids=list(STEPS))
def test_session_is_reused_only_if_nothing_is_in_doubt(step, is_reused):
    assert is_reused_after(step) == is_reused


def test_session_of_an_overdue_handler_is_not_reused():
    Message.objects.enqueue_many("jobs", [True, False])
    pids = []

    def work(message):
        pids.append(pid())
        if message.data and message.delivery_count == 1:
            message.delivery.timer._deadline -= 2 * HOUR * 1000

    run_handler(work, timeout_ms=HOUR * 1000)

    assert pids[0] != pids[1]


def test_old_session_is_not_reused(monkeypatch):
    assert not is_reused_after(lambda: monkeypatch.setattr(spare_sessions, "MAX_AGE", 0))


@pytest.mark.parametrize("change", [{"PASSWORD": "rotated"}, {"NAME": "postgres"}])
def test_changed_parameters_get_a_new_session(change):
    def change_settings():
        wrapper = connections["default"]
        wrapper.settings_dict = {**wrapper.settings_dict, **change}

    assert not is_reused_after(change_settings)


def test_session_that_was_killed_while_spare_fails_no_delivery():
    pids = []

    def kill_and_query():
        with another_connection() as other:
            other.execute("SELECT pg_terminate_backend(%s, 60000)", pids)
        return pid()

    _, second = deliver(lambda: pids.append(pid()), kill_and_query)

    assert second != pids[0]


def test_delivery_does_not_wait_for_a_check_of_the_database_that_hangs(monkeypatch):
    monkeypatch.setattr(spare_sessions, "ANSWER_TIMEOUT", 0.01)

    def query():
        with another_connection() as other:
            other.execute("BEGIN; LOCK TABLE pg_policy")
            return sql("SELECT 1")

    assert deliver(query) == [[(1,)]]


def test_session_whose_reset_hangs_is_replaced(monkeypatch):
    with another_connection() as other:

        def block_reset():
            monkeypatch.setattr(spare_sessions, "ANSWER_TIMEOUT", 0.01)
            sql("CREATE TEMP TABLE scratch ()")
            ((schema,),) = sql("SELECT pg_my_temp_schema()::regnamespace::text")
            other.execute(f"BEGIN; LOCK TABLE {schema}.scratch")

        assert not is_reused_after(block_reset)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize("is_spare", [False, True])
def test_session_that_was_open_at_a_fork_is_not_reused(subprocesses, is_spare):
    assert not is_reused_after(lambda: (is_spare and connection.close(), fork()))


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_process_takes_no_spare(subprocesses):
    def query_in_a_fork():
        before = pid()
        connection.close()
        if (child := os.fork()) == 0:
            os._exit(pid() == before)
        return os.waitpid(child, 0)[1]

    assert deliver(query_in_a_fork) == [0]


# Closing


def test_spare_is_closed_while_its_thread_runs_a_delivery_without_queries(monkeypatch):
    monkeypatch.setattr(spare_sessions, "MAX_IDLE", 0.01)
    pids = []

    def wait_for_end():
        return wait_until(lambda: not is_open(pids[0]), "the spare to be closed")

    assert deliver(lambda: pids.append(pid()), wait_for_end) == [None, True]


def test_spare_of_one_alias_is_closed_before_another_alias_connects(other_alias):
    pids = []

    def use_other():
        pid(other_alias)
        return wait_until(lambda: not is_open(pids[0]), "the spare to be closed")

    assert deliver(lambda: pids.append(pid()), use_other) == [None, True]


def test_spare_stays_open_when_another_thread_of_the_worker_connects():
    def connect_elsewhere():
        connection.close()
        assert Running(Context().run, pid).end() is None

    assert is_reused_after(connect_elsewhere)


def test_threads_use_no_more_sessions_than_run_at_once():
    together = Barrier(3, timeout=PATIENCE)

    def work():
        session = pid()
        together.wait()
        return session

    pids = deliver(*[work] * 12, threads=3)

    assert (len(pids), len(set(pids))) == (12, 3)


def test_spares_take_turns_so_that_none_expires_in_a_busy_worker():
    def connect_twice():
        wrappers = [connections["default"].copy() for _ in range(2)]
        pids = [execute(wrapper, "SELECT pg_backend_pid()") for wrapper in wrappers]
        for wrapper in wrappers:
            wrapper.close()
        return pids

    first, second = deliver(connect_twice, connect_twice)

    assert first == second


def renamed(*args, **options):
    raise AttributeError("renamed")


CHANGES_OF_PSYCOPG = {
    "import": lambda patch: patch.setitem(sys.modules, spare_sessions.__name__, None),
    "check": lambda patch: patch.setattr(spare_sessions, "_results", renamed),
    "copy": lambda patch: patch.setattr(spare_sessions, "AdaptersMap", renamed),
    "adapters": lambda patch: patch.setattr(
        spare_sessions.Connection, "adapters", psycopg.adapters
    ),
    "query": lambda patch: patch.setattr(spare_sessions.Connection, "wait", renamed),
    "close": lambda patch: patch.setattr(spare_sessions.Session, "start_reset", renamed),
    "reuse": lambda patch: patch.setattr(spare_sessions.Session, "finish_reset", renamed),
}


@pytest.mark.parametrize("change", CHANGES_OF_PSYCOPG)
def test_handlers_connect_normally_if_reuse_does_not_work(monkeypatch, caplog, change):
    monkeypatch.setattr(reuse_fallback, "_given_up", Lock())
    CHANGES_OF_PSYCOPG[change](monkeypatch)

    sessions = deliver(pid, pid, pid)

    assert len(set(sessions)) == 3
    assert caplog.text.count("sessions cannot be reused") == 1
    wait_until(lambda: not any(map(is_open, sessions)), "the end of the sessions")
