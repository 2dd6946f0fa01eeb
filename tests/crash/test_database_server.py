"""A worker survives the loss of its connections to the database server, and of the server."""

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import httpx
import pytest
from django.core.management import call_command
from django.db import OperationalError, connections

from django_mqlite.checks import checking
from django_mqlite.checks.postgresql import check_server
from django_mqlite.models import Message
from django_mqlite.queue.delivery.claim import settle_and_claim
from django_mqlite.queue.delivery.settle import Settlement
from django_mqlite.store.base.postgresql_locks import LISTENERS
from django_mqlite.transactions import close_broken_connection, service_connection
from django_mqlite.transactions.notifier.postgresql import FAST_POLL, SLOW_POLL
from django_mqlite.transactions.notifier.wakeup import Wakeup
from django_mqlite.types import Completion
from example_project.postgresql import Server, running_server
from example_project.serve import is_listening
from tests.http.serving import Client, free_port, lease_of, start_server
from tests.support import postgresql
from tests.support.engines import execute
from tests.support.proxy import Proxy
from tests.support.steps import run_handler
from tests.support.subsets import short_and_long
from tests.support.waiting import HOUR, PATIENCE, wait_until
from tests.support.workers import ALIAS, WorkerDatabase, at_alias

pytestmark = [pytest.mark.new_interpreter, pytest.mark.postgresql_only("SQLite has no server")]

OTHERS = "FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()"


def end_connections(database: WorkerDatabase) -> None:
    """End every connection to the database but the test's."""
    database.rows(f"SELECT pg_terminate_backend(pid) {OTHERS}")


# The notifier


def wait_for_notification(wakeup: Wakeup) -> None:
    assert wakeup._selector.select(PATIENCE), "no notification has arrived"
    wakeup.wait(HOUR)


def test_commit_of_another_connection_ends_the_wait(database):
    with closing(Wakeup(ALIAS)) as wakeup:
        database.enqueue("jobs")

        wait_for_notification(wakeup)

        assert wakeup.poll_interval == SLOW_POLL


def test_lost_notifier_is_opened_again(database):
    with closing(Wakeup(ALIAS)) as wakeup:
        end_connections(database)
        wait_until(
            lambda: wakeup.wait(0.05) and wakeup.poll_interval == FAST_POLL,
            "the loss to be noticed",
        )

        wakeup._reopen_at = 0
        wakeup.wait(0)
        assert wakeup.poll_interval == SLOW_POLL

        database.enqueue("jobs")

        wait_for_notification(wakeup)


# The worker


@pytest.mark.rule("25.2")
@pytest.mark.parametrize("queue", ["jobs", "atomic", "groups"])
def test_worker_survives_ended_connections(database, queue):
    database.queue(queue, lock_duration=3, backoff_base=0)  # the answer to a claim may be lost
    worker = database.start("--threads=2").wait_ready()
    accepted: list[int] = []
    for _ in range(8):
        group = {"group_id": "a"} if queue == "groups" else {}
        accepted += [database.enqueue(queue, **group).pk for _ in range(5)]
        end_connections(database)
    database.wait_empty()

    handled = database.handled()
    assert set(handled) == set(accepted)
    assert database.dead_letters() == []
    if queue == "atomic":
        assert sorted(handled) == accepted
    if queue == "groups":
        assert list(dict.fromkeys(handled)) == accepted
    worker.stop()


@pytest.fixture
def proxy(set_constants) -> Iterator[Proxy]:
    set_constants({"transactions.postgresql.ANSWER_TIMEOUT": 3})
    with closing(Proxy()) as proxy:
        yield proxy


@contextmanager
def broker_of(database: WorkerDatabase, **environment: str) -> Iterator[Client]:
    broker = start_server("runbroker", database.name, database.beside / "broker.log", **environment)
    try:
        broker.wait_ready()
        with httpx.Client(timeout=PATIENCE) as http:
            yield Client(url=broker.url, http=http)
    finally:
        broker.end()


RECEIPT = b"INSERT INTO mqlite_settlement_receipts"
LOST_PACKETS = {"the commit": b"Q\0\0\0\x0bCOMMIT", "its answer": b"C\0\0\0\x0bCOMMIT"}


@pytest.mark.rule("25.2")
@pytest.mark.parametrize("lost", ["the completion", "its answer"])
def test_worker_behind_a_hanging_proxy_loses_no_settle(database, proxy, lost):
    database.queue("jobs", lock_duration=600)
    first = database.enqueue("jobs", subject="the first message")
    completion = b'{"%d": [' % first.pk
    if lost == "the completion":
        proxy.hang_at(b"the first message", completion)
    else:
        proxy.hang_at(completion, b"SELECT 1\0")
    worker = database.start("--threads=1", MQLITE_TEST_PROXY_PORT=str(proxy.port))
    assert proxy.has_hung.wait(PATIENCE)

    second = database.enqueue("jobs")
    database.wait_empty()

    assert database.handled() == [first.pk, second.pk]
    assert "the connection was silent" in worker.output
    assert "was taken from this worker" not in worker.output


@pytest.mark.rule("25.2")
@pytest.mark.parametrize("lost", [*LOST_PACKETS, "the connection"])
def test_broker_that_loses_its_database_accepts_the_repeated_settle(database, proxy, lost):
    database.queue("jobs", lock_duration=600)
    with broker_of(database, MQLITE_TEST_PROXY_PORT=str(proxy.port)) as client:
        client.send("jobs")
        lease = lease_of("jobs", client.receive_one("jobs"))
        if lost in LOST_PACKETS:
            proxy.hang_at(RECEIPT, LOST_PACKETS[lost])
        else:
            end_connections(database)

        answers = [client.post("Complete", lease).status_code for _ in range(2)]

    assert answers[1] == 200
    # An idle writer reconnects first, if its connection has ended by then.
    assert answers[0] in ((500,) if lost in LOST_PACKETS else (200, 500))
    assert database.left() == 0


PGBOUNCER = shutil.which("pgbouncer") or shutil.which("/usr/sbin/pgbouncer")
POOLER = """
[databases]
* = host={server} user=mqlite
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = any
pool_mode = {mode}
default_pool_size = 2
server_round_robin = {rotates:d}
logfile = {log}
"""


def pooler_log(port: int) -> Path:
    """Return a path that the pooler's user can write."""
    return Path(postgresql.socket_directory()) / f"pgbouncer-{port}.log"


@pytest.fixture
def pooler(request, tmp_path) -> Iterator[int]:
    """The port of a PgBouncer that, by default, gives each transaction another connection."""
    kind = getattr(request, "param", "transaction")
    with running_pooler(postgresql.socket_directory(), kind, tmp_path) as port:
        yield port


@contextmanager
def running_pooler(server: object, kind: str, directory: Path) -> Iterator[int]:
    mode, _, order = kind.partition(" ")
    port, configuration = free_port(), directory / "pgbouncer.ini"
    log = pooler_log(port)
    configuration.write_text(
        POOLER.format(server=server, port=port, log=log, mode=mode, rotates=order != "LIFO")
    )
    user = ["-u", Path(postgresql.socket_directory()).owner()] if os.getuid() == 0 else []
    with subprocess.Popen([PGBOUNCER, "-q", *user, configuration]) as process:
        try:
            wait_until(lambda: is_listening(port), "the pooler to start")
            yield port
        finally:
            process.kill()


@pytest.mark.rule("25.3")
@pytest.mark.skipif(not PGBOUNCER, reason="POOLER NOT TESTED: pgbouncer was not found")
def test_worker_behind_a_transaction_pooler_polls(database, pooler):
    worker = database.start(MQLITE_TEST_PROXY_PORT=str(pooler)).wait_ready()
    database.wait_registered(1)

    accepted = [database.enqueue("atomic", group_id="a").pk for _ in range(20)]
    database.wait_empty()

    assert database.handled() == accepted
    assert "ERROR" not in worker.output
    worker.stop()
    assert state_of_sessions(database, pooler) == []


@pytest.mark.skipif(not PGBOUNCER, reason="POOLER NOT TESTED: pgbouncer was not found")
@pytest.mark.parametrize("pooler", ["transaction", "session"], indirect=True)
def test_handlers_keep_no_spare_session_behind_a_pooler(database, pooler, monkeypatch):
    """A reset would reach another client's session, or undo the settings of the pooler."""
    monkeypatch.setattr("django_mqlite.worker.surroundings.spare_sessions.MAX_IDLE", HOUR)
    settings = {"HOST": "127.0.0.1", "PORT": pooler, "OPTIONS": {"application_name": "shop"}}
    monkeypatch.setitem(connections.settings, "pooled", connections.settings[ALIAS] | settings)
    for app in ("mqlite_workflows", "mqlite_celery"):  # this process has them
        call_command("migrate", app, database=ALIAS, verbosity=0)
    database.enqueue_many("jobs", 3)
    names, clients = [], set()

    def work(message):
        names.extend(execute(connections["pooled"], "SHOW application_name"))
        clients.add(connections["pooled"].connection.info.backend_pid)

    run_handler(work, using=ALIAS)

    assert (names, len(clients)) == ([("shop",)] * 3, 3)


@pytest.mark.rule("25.3")
@pytest.mark.skipif(not PGBOUNCER, reason="POOLER NOT TESTED: pgbouncer was not found")
def test_worker_listens_past_a_transaction_pooler(database, pooler, set_constants):
    polls = [
        f"transactions.notifier.postgresql.{name}"
        for name in ("SLOW_POLL", "FAST_POLL", "FIRST_PAUSE")
    ]
    set_constants(dict.fromkeys((*polls, "worker.claiming.consumer.MAX_POLL_INTERVAL"), HOUR))
    listen = {"HOST": postgresql.socket_directory(), "PORT": 5432}
    worker = database.start(
        "--no-reaper",
        MQLITE_TEST_PROXY_PORT=str(pooler),
        MQLITE_TEST_OPTIONS=json.dumps({"LISTEN": listen}),
    )
    database.wait_registered(1)

    for _ in range(3):
        database.wait_gone(database.enqueue("noop"))

    assert "WARNING" not in pooler_log(pooler).read_text()
    worker.stop()


@pytest.mark.skipif(not PGBOUNCER, reason="POOLER NOT TESTED: pgbouncer was not found")
@pytest.mark.parametrize(
    ("pooler", "listens"), [("transaction", False), ("session", True)], indirect=["pooler"]
)
def test_listener_behind_a_pooler_is_never_muted(database, pooler, listens, settings, monkeypatch):
    """Its next statement may reach a session that does not hold the lock."""
    monkeypatch.setattr("django_mqlite.transactions.notifier.postgresql.MUTE_AFTER", 0)
    settings.MQLITE = {"LISTEN": {"HOST": "127.0.0.1", "PORT": pooler}}

    with closing(Wakeup(ALIAS)) as wakeup:
        wakeup.wait(0, for_messages=False)

        assert not wakeup._notifier._is_muted
        assert database.scalar(f"SELECT NOT mqlite_is_free({LISTENERS})") == listens
        database.enqueue("jobs")
        if listens:
            assert wakeup.wait(PATIENCE, for_messages=False)
    with checking(ALIAS):
        assert ("mqlite.W025" not in [warning.id for warning in check_server([ALIAS])]) == listens


SESSION_STATE = """
    SELECT pg_listening_channels()
     UNION ALL SELECT locktype FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()
     UNION ALL SELECT name FROM pg_settings WHERE source = 'session' AND name <> 'TimeZone'
     UNION ALL SELECT statement FROM pg_prepared_statements
     UNION ALL SELECT statement FROM pg_cursors WHERE is_holdable
"""


def state_of_sessions(database, pooler):
    """Return the state of both of the pooler's sessions. A transaction occupies each."""
    address = f"host=127.0.0.1 port={pooler} user=mqlite dbname={database.name}"
    connect = connections[ALIAS].Database.connect
    with connect(address) as first, connect(address) as second:
        return [*first.execute(SESSION_STATE), *second.execute(SESSION_STATE)]


@pytest.mark.rule("25.3")
@pytest.mark.skipif(not PGBOUNCER, reason="POOLER NOT TESTED: pgbouncer was not found")
@pytest.mark.parametrize("pooler", ["transaction", "transaction LIFO"], indirect=True)
@pytest.mark.parametrize("results", [False, True])
def test_listener_leaves_nothing_in_the_sessions_of_a_pooler(database, pooler, settings, results):
    settings.MQLITE = {"LISTEN": {"HOST": "127.0.0.1", "PORT": pooler}}

    for _ in range(2):  # the pooler has one session at first, and then two
        with closing(Wakeup(ALIAS, results=results)) as wakeup:
            wakeup.wait(0)

            assert state_of_sessions(database, pooler) == []
            assert wakeup.poll_interval == SLOW_POLL


@pytest.mark.skipif(not PGBOUNCER, reason="POOLER NOT TESTED: pgbouncer was not found")
def test_functions_leave_nothing_in_the_sessions_of_a_pooler(database, pooler):
    connection, messages, claimed = connections[ALIAS], Message.objects.db_manager(ALIAS), []
    database.queue("jobs")
    connection.close()
    connection.settings_dict.update(HOST="127.0.0.1", PORT=pooler)

    with service_connection(ALIAS):
        for _ in range(8):
            settlements = [Settlement(message, Completion()) for message in claimed]
            message = messages.enqueue("jobs", None, group_id="a")
            held, claimed = settle_and_claim(
                messages.database, settlements, ["jobs"], limit=2, worker="w"
            )
            assert (all(held), claimed) == (True, [message])

    here = "(SELECT oid FROM pg_database WHERE datname = current_database())"
    locks = f"SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND database = {here}"
    assert (database.scalar(locks), database.scalar("SHOW lock_timeout")) == (0, "0")
    assert database.scalar("SELECT count(*) FROM pg_prepared_statements") == 0


def test_worker_warns_of_a_pool_that_is_too_small_for_its_threads(database):
    message = database.enqueue("jobs")

    worker = database.start("--burst", "--threads=5", MQLITE_TEST_POOL="1")

    assert worker.ended_well()
    assert "has 4 connections, and a worker runs 5 tasks" in worker.output
    assert database.handled() == [message.pk]


# Long transactions

HOLD_GROUP = "BEGIN; SELECT mqlite_lock_line('jobs', 'held')"


@pytest.mark.rule("25.5")
def test_long_transaction_on_a_group_delays_no_other_message(database, shared_clock):
    database.queue("jobs", lock_duration=60)
    head, behind = (database.enqueue("jobs", group_id="held") for _ in range(2))
    others = [database.enqueue("jobs", group_id=group) for group in (None, "free", "free")]

    with database.other_program() as other:
        other.execute(HOLD_GROUP)
        worker = database.start("--threads=2", "--burst")
        database.wait_gone(*others)
        database.wait_renewed(head, shared_clock, after=30)

    assert worker.ended_well()
    assert sorted(database.handled()) == [message.pk for message in (head, behind, *others)]
    assert "ERROR" not in worker.output


@pytest.mark.rule("25.5")
@pytest.mark.parametrize("has_ended", [True, False])
def test_worker_stops_beside_a_long_transaction(database, has_ended):
    steps = {} if has_ended else {"wait_for": database.file("go-on")}
    head = database.enqueue("jobs", steps, group_id="held")
    running = database.enqueue_waiting()

    with database.other_program() as other:
        other.execute(HOLD_GROUP)
        worker = database.start("--shutdown-timeout=1")
        database.wait_started()
        wait_until(lambda: len(database.handled()) == has_ended, "the first handler")
        worker.stop()

    assert (database.state(head), database.state(running)) == ("locked", "active")
    assert f"message #{head.pk} of jobs was" in worker.output


@pytest.mark.rule("25.5")
def test_long_transaction_on_a_group_delays_no_other_request(database):
    with broker_of(database) as client, ThreadPoolExecutor() as threads:
        with database.other_program() as other:
            other.execute(HOLD_GROUP)
            held = threads.submit(client.send, "jobs", group_id="held")
            waiting = f"SELECT 1 {OTHERS} AND wait_event = 'advisory'"
            wait_until(lambda: database.rows(waiting), "the request to wait")

            free = client.send("jobs", group_id="free")

        assert held.result(PATIENCE) > free


@pytest.mark.rule("25.5")
def test_migrate_without_changes_does_not_wait_for_an_enqueue(database):
    with database.transaction():
        for queue in ("jobs", "default"):
            database.enqueue(queue)

        assert database.run("migrate").ended_well()


# The server


@pytest.fixture
def standby(database) -> Iterator[Server]:
    """A standby of the tests' server that has not been started."""
    server = Server.create()
    try:
        shutil.rmtree(server.data)
        primary = ("-h", postgresql.socket_directory(), "-U", "mqlite")
        server.run("pg_basebackup", *primary, "-D", server.data, "-R", "-N", "-c", "fast")
        yield server
    finally:
        server.remove()


@pytest.mark.exhaustive
def test_worker_reconnects_past_a_standby(database, standby):
    hosts = f"{standby.directory},{postgresql.socket_directory()}"
    worker = database.start(**{postgresql.VARIABLE: hosts})
    database.wait_registered(1)
    standby.start(*postgresql.OPTIONS)

    end_connections(database)

    database.wait_gone(database.enqueue("noop"), seconds=PATIENCE / 2)
    worker.stop()


@pytest.mark.skipif(not PGBOUNCER, reason="POOLER NOT TESTED: pgbouncer was not found")
@pytest.mark.parametrize(
    "mode", ["session", pytest.param("transaction", marks=pytest.mark.exhaustive)]
)
def test_worker_accepts_a_promoted_standby_behind_a_pooler(database, standby, tmp_path, mode):
    """PgBouncer tells every client the `in_hot_standby` of its first connection to the server."""
    connection = connections[ALIAS]
    standby.start(*postgresql.OPTIONS, *postgresql.UNSAFE)
    with running_pooler(standby.directory, mode, tmp_path) as port:
        connection.close()
        connection.settings_dict.update(HOST="127.0.0.1", PORT=port)
        with service_connection(ALIAS), pytest.raises(OperationalError, match="read-only"):
            connection.ensure_connection()

        standby.run("pg_ctl", "promote", "-w", "-D", standby.data)

        message = database.enqueue("atomic")
        assert not close_broken_connection(ALIAS)  # or every error would count as an outage
        connection.close()
        with closing(Wakeup(ALIAS)) as wakeup:
            assert wakeup._notifier.is_listening == (mode == "session")
        worker = database.start(
            *("--burst", "--threads=1"),
            MQLITE_TEST_PROXY_PORT=str(port),
            MQLITE_TEST_OPTIONS='{"LISTEN": false}',
        )
        assert worker.ended_well()
        assert database.handled() == [message.pk]
        assert connection.connection.info.parameter_status("in_hot_standby") == "on"


@pytest.mark.skipif(not PGBOUNCER, reason="POOLER NOT TESTED: pgbouncer was not found")
def test_service_leaves_a_read_only_server_that_a_pooler_reports_as_writable(database, pooler):
    connection = connections[ALIAS]
    with connection.Database.connect(host="127.0.0.1", port=pooler, dbname=database.name):
        database.rows(f"ALTER DATABASE {database.name} SET default_transaction_read_only = on")
    end_connections(database)
    wait_until(lambda: not database.rows(f"SELECT pid {OTHERS}"), "the pooler's session to end")
    connection.close()
    connection.settings_dict.update(HOST="127.0.0.1", PORT=pooler)
    connection.ensure_connection()
    assert connection.connection.info.parameter_status("default_transaction_read_only") == "off"
    assert database.scalar("SHOW transaction_read_only") == "on"

    assert close_broken_connection(ALIAS)


@pytest.fixture
def own_server(
    subprocesses, tmp_path, monkeypatch, django_db_blocker
) -> Iterator[tuple[Server, WorkerDatabase]]:
    """A server that survives a power failure, and its database at the alias `worker`."""
    with running_server() as server, django_db_blocker.unblock():
        monkeypatch.setenv(postgresql.VARIABLE, str(server.directory))
        with at_alias("postgres", tmp_path, HOST=str(server.directory)) as database:
            migrate = database.run("migrate", "--run-syncdb", "--verbosity=0")
            assert migrate.exit_code() == 0, migrate.output
            yield server, database


@pytest.mark.rule("10.5")
@pytest.mark.rule("25.2")
@pytest.mark.parametrize("crashes", short_and_long(2, 3))
def test_crash_of_the_server_loses_nothing(own_server, crashes):
    server, database = own_server
    database.queue("atomic", lock_duration=3, backoff_base=0)
    worker = database.start("--threads=4").wait_ready()
    accepted: list[int] = []
    for _ in range(crashes):
        accepted += [database.enqueue("atomic").pk for _ in range(20)]
        server.stop("immediate")
        database.close()
        server.start()
    database.wait_empty()

    assert sorted(database.handled()) == accepted
    assert Message.objects.using(ALIAS).count() == 0
    worker.wait_said("the database is available again")
    worker.stop()
