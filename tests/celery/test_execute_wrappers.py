"""A project that guards its queries with connection.execute_wrapper(), as Saleor does."""

from contextlib import contextmanager, suppress

import pytest
from celery import chord, group, signals
from django.db import connection, connections, transaction
from django.db.backends.signals import connection_created

from django_mqlite.models import Message
from django_mqlite.signals import message_dead_lettered
from django_mqlite.testing import drain

pytestmark = pytest.mark.django_db(transaction=True)


@contextmanager
def watched():
    """Yield the statements that a wrapper sees, without those of the test's own atomic()."""
    statements = []

    def watch(execute, sql, *arguments):
        if not sql.startswith(("BEGIN", "SAVEPOINT", "RELEASE", "ROLLBACK")):
            statements.append(sql)
        return execute(sql, *arguments)

    with connection.execute_wrapper(watch):
        yield statements


def forbid(execute, sql, *_):
    raise AssertionError(f"forbidden: {sql}")


CALLS = {
    "delay": lambda add: add.delay(1, 2),
    "new queue": lambda add: add.apply_async((1, 2), queue="new"),
    "group": lambda add: group([add.s(1, 2), add.s(3, 4)]).delay().save(),
    "chord": lambda add: chord([add.s(1, 2)], add.si(3, 4)).delay(),
    "revoke": lambda add: add.delay(1, 2).revoke(),
    "state": lambda add: add.delay(1, 2).state,
    "forget": lambda add: add.delay(1, 2).forget(),
    "store": lambda add: add.backend.store_result("id", None, "SENT"),
    "inspect": lambda add: add.app.control.inspect().active(),
    "length": lambda add: add.app.connection().channel().client.llen("celery"),
    "purge": lambda add: add.app.control.purge(),
}


@pytest.mark.parametrize("name", CALLS)
def test_wrapper_does_not_see_a_call(add, name, caplog):
    with connection.execute_wrapper(forbid):
        CALLS[name](add)
    with watched() as statements, transaction.atomic():
        CALLS[name](add)

    assert statements == []
    assert "forbidden" not in caplog.text


def test_wrapper_does_not_see_a_send_that_is_repeated_after_a_rollback(add):
    with watched() as statements:
        for is_committed in (False, True):
            with suppress(KeyError), transaction.atomic():
                add.apply_async((1, 2), send_on_rollback=True)
                if not is_committed:
                    raise KeyError

    assert (statements, Message.objects.count()) == ([], 2)


def test_wrapper_sees_the_queries_around_a_call(add):
    before = list(connection.execute_wrappers)

    with watched() as statements:
        add.delay(1, 2)
        Message.objects.count()

    assert len(statements) == 1
    assert connection.execute_wrappers == before


def test_wrapper_sees_the_query_of_a_receiver_during_a_call(add):
    def receive(**_):
        Message.objects.count()

    message_dead_lettered.connect(receive)
    try:
        with watched() as statements:
            add.delay(1, 2).revoke()
    finally:
        message_dead_lettered.disconnect(receive)

    assert len(statements) == 1


def test_wrapper_around_a_task_sees_neither_its_states_nor_its_end(task, add):
    @task(bind=True, track_started=True)
    def report(self):
        self.update_state(state="PROGRESS")
        if not self.request.retries:
            raise self.retry(countdown=0)
        return 1

    def enter(**_):
        connection.execute_wrappers.append(forbid)

    def leave(**_):
        connection.execute_wrappers.remove(forbid)

    result = (report.s() | add.s(2)).delay()
    signals.task_prerun.connect(enter)
    signals.task_postrun.connect(leave)
    try:
        drain()
    finally:
        signals.task_prerun.disconnect(enter)
        signals.task_postrun.disconnect(leave)

    assert result.get() == 3


@pytest.mark.postgresql_only("closes the connection")
def test_wrapper_that_is_added_at_the_connect_of_a_send_is_kept_once(add, monkeypatch):
    def install(connection, **_):
        if forbid not in connection.execute_wrappers:
            connection.execute_wrappers.append(forbid)

    monkeypatch.setattr(connections["default"], "execute_wrappers", wrappers := [])
    connection_created.connect(install)
    try:
        for _ in range(2):
            connection.close()
            add.delay(1, 2)
        assert (connection.execute_wrappers is wrappers, wrappers) == (True, [forbid])
    finally:
        connection_created.disconnect(install)
        wrappers.clear()
