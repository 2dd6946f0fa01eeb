"""The connections of a worker to PostgreSQL: the pool, their age, standbys and notifications."""

import asyncio
from contextlib import closing, contextmanager
from threading import Barrier
from types import SimpleNamespace

import pytest
from asgiref.sync import sync_to_async
from django.db import OperationalError, close_old_connections, connection, connections, transaction
from django.test.utils import CaptureQueriesContext

from django_mqlite.handlers import Handler
from django_mqlite.models import Message
from django_mqlite.signals import message_completed
from django_mqlite.transactions import close_broken_connection, own_settings, service_connection
from django_mqlite.transactions.notifier import wakeup as wakeup_module
from django_mqlite.transactions.notifier.postgresql import FAST_POLL
from django_mqlite.transactions.notifier.wakeup import Wakeup
from django_mqlite.worker.processes.process import ProcessResult
from tests.support.attempts import run_attempt
from tests.support.engines import execute
from tests.support.operations import enqueue_and_claim, row_of
from tests.support.steps import function_of, run_handler
from tests.support.waiting import PATIENCE, wait_until

pytestmark = [
    pytest.mark.postgresql_only("SQLite has no server"),
    pytest.mark.django_db(transaction=True),
]

POSTGRESQL = "django_mqlite.transactions.postgresql"


def backend_pid() -> int:
    return execute(connections["default"], "SELECT pg_backend_pid()")[0][0]


# Django's pool


@pytest.fixture
def pool(transactional_db):
    """Django's pool with two connections."""
    connection.close()
    connection.settings_dict["OPTIONS"]["pool"] = {"min_size": 2, "timeout": PATIENCE / 4}
    yield connection.pool
    connection.close()
    connection.close_pool()
    del connection.settings_dict["OPTIONS"]["pool"]


def test_handlers_that_use_up_the_pool_keep_their_leases(pool, queue, clock):
    Message.objects.enqueue_many("jobs", [1, 2])
    all_connected = Barrier(2, action=lambda: clock.advance(15), timeout=PATIENCE)
    renewed = []

    def work(message):
        claimed_until = row_of(message)["locked_until"]
        all_connected.wait()
        wait_until(lambda: row_of(message)["locked_until"] > claimed_until, "a renewal")
        with transaction.atomic():
            message.set_progress(0.5)
        renewed.append(row_of(message)["progress"]["fraction"])

    assert run_handler(work, threads=2) == ProcessResult()

    assert renewed == [0.5, 0.5]
    assert not Message.objects.exists()


def test_async_handlers_that_return_their_connections_outnumber_the_pool(pool, queue):
    Message.objects.enqueue_many("jobs", range(6))
    all_streaming = asyncio.Barrier(6)

    async def stream(message):
        await Message.objects.acount()
        await sync_to_async(close_old_connections)()
        await asyncio.wait_for(all_streaming.wait(), PATIENCE / 4)
        await Message.objects.acount()

    assert run_handler(stream, threads=6) == ProcessResult()

    assert not Message.objects.exists()


def test_handler_that_settled_its_message_leaves_no_connection_taken(pool, queue):
    handlers = {"jobs": Handler(queue="jobs", function=Message.complete)}

    run_attempt(enqueue_and_claim(queue), handlers)

    assert connection.connection is None


# Handlers


@pytest.mark.parametrize("flavour", ["plain", "async"])
@pytest.mark.parametrize(("max_age", "connections_used"), [(60, 2), (None, 1)])
def test_handler_gets_no_connection_older_than_conn_max_age(
    queue, monkeypatch, flavour, max_age, connections_used
):
    monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", max_age)
    Message.objects.enqueue_many("jobs", [1, 2])
    pids, wrappers = [], []

    def work(message):
        pids.append(backend_pid())
        wrappers.append(connections["default"])

    def let_time_pass(**_):
        if wrappers[0].close_at is not None:
            wrappers[0].close_at -= max_age

    with receiving(message_completed, let_time_pass):
        run_handler(function_of(flavour, work))

    assert (len(pids), len(set(pids))) == (2, connections_used)


@contextmanager
def receiving(signal, receiver):
    signal.connect(receiver)
    try:
        yield
    finally:
        signal.disconnect(receiver)


# Settings that change at run time


@pytest.mark.parametrize("is_pooled", [False, True])
@pytest.mark.parametrize("key", ["PASSWORD", "password"])
def test_service_and_its_listener_connect_with_the_current_password(
    request, settings, monkeypatch, is_pooled, key
):
    if is_pooled:
        request.getfixturevalue("pool")
    database = settings.DATABASES["default"]

    with service_connection("default"):
        monkeypatch.setitem(database if key.isupper() else database["OPTIONS"], key, "refreshed")
        connection.close()
        connection.ensure_connection()
        with closing(Wakeup("default")) as wakeup:
            drivers = connection.connection, wakeup._notifier._connection

            assert [driver.info.password for driver in drivers] == ["refreshed"] * 2
        assert connection.connection.info.get_parameters()["connect_timeout"] == "10"
    connection.close()


def test_handler_takes_no_spare_session_with_an_old_password(queue, settings, monkeypatch):
    Message.objects.enqueue_many("jobs", ["first", "second"])
    passwords = []

    def work(message):
        monkeypatch.setitem(settings.DATABASES["default"], "PASSWORD", message.data)
        connection.close()
        connection.ensure_connection()
        passwords.append(connection.connection.info.password)

    run_handler(work)

    assert passwords == ["first", "second"]


# Servers that accept no writes


@pytest.mark.parametrize("atomic", [False, True])
def test_failed_handler_does_not_keep_a_read_only_connection(queue, monkeypatch, atomic):
    monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", None)
    Message.objects.enqueue_many("jobs", ["demote", "write", "write"])
    written = []

    def work(message):
        if message.data == "demote":
            execute(connections["default"], "SET default_transaction_read_only = on")
        else:
            Message.objects.enqueue("jobs", None, delay=600)
            written.append(message.pk)

    run_handler(work, atomic=atomic)

    assert written == [3]


@pytest.mark.parametrize("autocommit", [True, False])
def test_failed_handler_checks_a_stale_report_unless_that_begins_a_transaction(
    queue, monkeypatch, autocommit
):
    monkeypatch.setattr("django_mqlite.transactions.own_connections.reports_read_only", bool)
    monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", None)
    message = enqueue_and_claim(queue)
    connection.close()
    monkeypatch.setitem(connection.settings_dict, "AUTOCOMMIT", autocommit)
    connection.ensure_connection()
    driver, handler = connection.connection, Handler(queue="jobs", function=lambda _: 1 / 0)

    assert run_attempt(message, {"jobs": handler}).error

    assert driver.closed != autocommit
    connection.close()


def test_service_leaves_a_server_that_accepts_no_writes():
    execute(connection, "SELECT 1")
    assert not close_broken_connection("default")
    execute(connection, "SET default_transaction_read_only = on")

    assert close_broken_connection("default")

    assert execute(connection, "SHOW transaction_read_only") == [("off",)]


def test_service_does_not_connect_to_a_server_that_accepts_no_writes(monkeypatch):
    options = connection.settings_dict["OPTIONS"]
    monkeypatch.setitem(options, "options", "-c default_transaction_read_only=on")
    connection.close()

    with service_connection("default"), pytest.raises(OperationalError, match="read-only"):
        connection.ensure_connection()


def test_service_does_not_wait_forever_to_learn_whether_a_server_accepts_writes(monkeypatch):
    monkeypatch.setattr(f"{POSTGRESQL}.ANSWER_TIMEOUT", 0.01)
    monkeypatch.setattr(f"{POSTGRESQL}.reports_read_only", bool)
    monkeypatch.setattr(
        f"{POSTGRESQL}.is_read_only", lambda driver: driver.execute("SELECT pg_sleep(1)")
    )
    connection.close()

    with service_connection("default"), pytest.raises(OperationalError, match="was silent"):
        connection.ensure_connection()


def test_service_keeps_its_settings_after_a_nested_block():
    with service_connection("default"):
        with own_settings(connections["default"]):
            connection.close()
        connection.ensure_connection()

        assert connection.connection.info.get_parameters()["connect_timeout"] == "10"


# Notifications


def test_listen_can_be_turned_off(queue, settings):
    settings.MQLITE = {"LISTEN": False}

    with closing(Wakeup("default")) as wakeup, CaptureQueriesContext(connection) as captured:
        Message.objects.enqueue("jobs", None)

    assert wakeup.poll_interval == FAST_POLL
    assert [query for query in captured if "NOTIFY" in query["sql"]] == []


def test_address_that_does_not_answer_is_tried_rarely(monkeypatch):
    now, attempts = SimpleNamespace(at=0.0), []

    def wait_in_vain(using):
        attempts.append(now.at)
        now.at += 5

    monkeypatch.setattr(wakeup_module, "time", SimpleNamespace(monotonic=lambda: now.at))
    monkeypatch.setattr(wakeup_module.notifier, "open_notifier", wait_in_vain)

    with closing(Wakeup("default")) as wakeup:
        while now.at < 300:
            wakeup.wait(0)
            now.at += 1

    assert attempts == [0, 250]
