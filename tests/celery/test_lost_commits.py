"""A task with send_on_rollback is stored once if the connection breaks during the commit."""

from contextlib import closing

import pytest
from celery import chord, group
from django.db import OperationalError, connection, connections, transaction
from django.test.utils import CaptureQueriesContext

from django_mqlite.models import Message
from django_mqlite.transactions import rollbacks
from tests.support.engines import Running, execute
from tests.support.proxy import Proxy
from tests.support.sessions import Session
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.postgresql_only("needs a network"),
    pytest.mark.django_db(transaction=True),
]

COMMIT, REPLY = b"Q\0\0\0\x0bCOMMIT", b"C\0\0\0\x0bCOMMIT"


class Breaking(Proxy):
    """Break the client's connection at a packet. The server does not notice."""

    lost = None
    is_delivered = False
    meanwhile = staticmethod(lambda: None)

    def _inspect(self, client, data):
        if self.lost and self.lost in data:
            self.lost = None
            self.hang()
            if self.is_delivered:
                server = self._sockets[self._sockets.index(client) + 1]
                server.sendall(data)
            self.meanwhile()
            self.cut(client)


@pytest.fixture
def direct():
    with closing(Session(connection)) as session:
        yield session


@pytest.fixture
def proxy(app, direct):
    app.conf.task_send_on_rollback = True
    with closing(Breaking()) as proxy, pytest.MonkeyPatch.context() as patch:
        connection.close()
        patch.setitem(connection.settings_dict, "HOST", "127.0.0.1")
        patch.setitem(connection.settings_dict, "PORT", proxy.port)
        yield proxy
        connection.close()


def send_in_broken_transaction(send):
    with pytest.raises(OperationalError), transaction.atomic():
        send()


@pytest.mark.parametrize("lost", [COMMIT, REPLY], ids=["the commit", "the reply"])
@pytest.mark.parametrize("kind", ["task", "savepoint", "group", "chord"])
def test_call_is_stored_once_if_a_packet_is_lost(add, total, proxy, direct, kind, lost):
    ((pid,),) = execute(connection, "SELECT pg_backend_pid()")
    proxy.meanwhile = lambda: direct.sql("SELECT pg_terminate_backend(%(pid)s)", pid=pid)
    calls = [add.s(1, 1), add.s(2, 2)]

    def send():
        with transaction.atomic():
            if kind == "group":
                group(calls).delay()
            elif kind == "chord":
                chord(calls, total.s()).delay()
            else:
                calls[0].delay(), calls[1].delay()
            transaction.set_rollback(kind == "savepoint")
        proxy.lost = lost

    send_in_broken_transaction(send)

    assert [message.data["args"] for message in Message.objects.order_by("pk")] == [[1, 1], [2, 2]]


def test_server_waits_only_ten_seconds_for_the_commit(app, add, monkeypatch):
    app.conf.task_send_on_rollback = True
    show, commit = "SHOW idle_in_transaction_session_timeout", connection._commit

    with transaction.atomic():
        add.delay(1, 1)
        limits = execute(connection, show)
        monkeypatch.setattr(
            connections["default"],
            "_commit",
            lambda: (limits.extend(execute(connection, show)), commit()),
        )

    assert limits + execute(connection, show) == [("0",), ("10s",), ("0",)]


@pytest.mark.parametrize("is_rolled_back", [False, True], ids=["task", "savepoint"])
@pytest.mark.parametrize(
    "setting", ["LOCAL search_path = tenant", "LOCAL ROLE pg_monitor", "TRANSACTION READ ONLY"]
)
def test_setting_after_the_call_does_not_fail_the_commit(app, add, setting, is_rolled_back):
    app.conf.task_send_on_rollback = True

    with transaction.atomic():
        with transaction.atomic():
            add.delay(1, 1)
            transaction.set_rollback(is_rolled_back)
        execute(connection, f"SET {setting}")

    assert Message.objects.count() == 1


def test_transaction_writes_one_receipt_for_all_calls(app, add):
    app.conf.task_send_on_rollback = True

    with CaptureQueriesContext(connection) as queries, transaction.atomic():
        for is_rolled_back in (False, True, False):
            with transaction.atomic():
                add.delay(1, 1)
                transaction.set_rollback(is_rolled_back)

    assert sum("mqlite_settlement_receipts" in query["sql"] for query in queries) == 1


def test_call_that_has_run_and_was_deleted_is_not_sent_again(add, proxy, direct):
    deleted = []
    proxy.meanwhile = lambda: deleted.extend(direct.sql("DELETE FROM mqlite_messages RETURNING id"))
    proxy.lost = REPLY

    send_in_broken_transaction(lambda: add.delay(1, 1))

    assert (len(deleted), Message.objects.count()) == (1, 0)


@pytest.fixture
def slow_commit(add, proxy, direct):
    """A function whose connection breaks while its commit waits for `direct`."""
    direct.sql("CREATE TABLE slow (id integer UNIQUE DEFERRABLE INITIALLY DEFERRED)")
    direct.sql("BEGIN; INSERT INTO slow VALUES (1)")

    def send():
        add.delay(1, 1)
        execute(connection, "INSERT INTO slow VALUES (1)")
        proxy.lost, proxy.is_delivered = COMMIT, True

    yield lambda: send_in_broken_transaction(send)
    direct.rollback()
    direct.sql("DROP TABLE slow")


@pytest.mark.parametrize("end", ["ROLLBACK", "COMMIT"], ids=["succeeds", "fails"])
def test_commit_in_flight_is_awaited(slow_commit, direct, end):
    waiting = "SELECT 1 FROM pg_locks WHERE NOT granted"
    caller = Running(slow_commit)
    wait_until(lambda: len(direct.sql(waiting)) == 2 or not caller.is_alive(), "the lookup")

    direct.sql(end)

    assert caller.end() is None
    direct.sql("BEGIN; LOCK TABLE slow; COMMIT")
    assert Message.objects.count() == 1


def test_commit_that_outlasts_the_wait_is_logged(slow_commit, direct, monkeypatch, caplog):
    monkeypatch.setattr(rollbacks, "OUTCOME_TIMEOUT", 0.01)

    slow_commit()

    direct.sql("ROLLBACK; BEGIN; LOCK TABLE slow; COMMIT")
    assert Message.objects.count() == 1
    assert "may have been rolled back, and is not stored again" in caplog.text
