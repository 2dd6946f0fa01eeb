"""Calls and states that outlast a rollback, in real transactions and inside a TestCase."""

from contextlib import contextmanager, suppress

import pytest
from celery import chord
from celery.exceptions import Ignore
from django.db import DatabaseError, connection, transaction

from django_mqlite.models import Message
from django_mqlite.testing import drain

commits = pytest.mark.django_db(transaction=True)

everywhere = pytest.mark.parametrize("where", ["TestCase", pytest.param("real", marks=commits)])


@contextmanager
def rolled_back():
    with suppress(KeyError), transaction.atomic():
        yield
        raise KeyError


@pytest.fixture
def alert(task):
    @task(send_on_rollback=True)
    def alert(text):
        pass

    return alert


def sent():
    return [message.data["args"][0] for message in Message.objects.order_by("pk")]


@everywhere
@pytest.mark.parametrize("inner", [transaction.atomic, rolled_back])
@pytest.mark.parametrize("outer", [transaction.atomic, rolled_back])
def test_call_is_stored_once_however_its_blocks_end(alert, where, outer, inner):
    with outer():
        alert.delay("before")
        with inner():
            alert.apply_async(["inside"], queue="new")
        with rolled_back():
            pass
        alert.delay("after")
    with rolled_back():
        pass

    assert sent() == ["before", "inside", "after"]


@everywhere
@pytest.mark.sample
def test_call_in_a_failed_transaction_is_stored_after_the_rollback(alert, where):
    with transaction.atomic():
        with pytest.raises(DatabaseError), connection.cursor() as cursor:
            cursor.execute("SELECT missing")
        alert.delay("failed")
        transaction.set_rollback(True)
        alert.delay("marked")

    assert sent() == ["failed", "marked"]


@commits
def test_call_is_not_repeated_if_a_commit_hook_fails(alert):
    with suppress(ZeroDivisionError), transaction.atomic():
        transaction.on_commit(lambda: 1 / 0)
        alert.delay("once")

    assert sent() == ["once"]


def test_call_does_not_outlast_its_test(alert):
    test = transaction.atomic()
    test._from_testcase = True

    with test:
        with rolled_back():
            alert.delay("of one test")
        transaction.set_rollback(True)

    assert sent() == []


@pytest.mark.parametrize(
    ("setting", "option", "count"), [(False, None, 0), (True, None, 1), (True, False, 0)]
)
def test_call_overrides_its_task_which_overrides_the_setting(app, add, setting, option, count):
    app.conf.task_send_on_rollback, add.send_on_rollback = setting, option

    with rolled_back():
        add.delay(1, 2)
        add.apply_async((3, 4), send_on_rollback=True)

    assert sent() == [1] * count + [3]


@everywhere
@pytest.mark.parametrize(("setting", "outcome"), [(True, (4, 10)), (False, (0, None))])
def test_chord_outlasts_a_rollback_as_a_whole(app, add, total, where, setting, outcome):
    app.conf.task_send_on_rollback, add.send_on_rollback = setting, not setting

    with rolled_back():
        result = chord([add.s(1, 2), add.s(3, 4)], total.s())()

    assert (len(drain()), result.result) == outcome


@everywhere
def test_state_outlasts_the_rollback_that_ignore_causes(task, where):
    @task(bind=True)
    def validate(self):
        with transaction.atomic():
            self.update_state(state="PROGRESS")
            self.update_state(state="INVALID", meta={"row": 7})
            raise Ignore

    result = validate.delay()
    drain()

    assert (result.state, result.info) == ("INVALID", {"row": 7})


@commits
def test_manual_savepoint_still_rescues_a_failed_transaction(add, alert):
    with transaction.atomic():
        add.delay("kept", 0)
        savepoint = connection.savepoint()
        with suppress(DatabaseError), connection.cursor() as cursor:
            cursor.execute("SELECT missing")
        alert.delay("failed")
        transaction.savepoint_rollback(savepoint)

    assert sent() == ["kept", "failed"]


@commits
def test_call_outlasts_an_ignored_error_and_a_closed_connection(alert):
    with transaction.atomic(), suppress(DatabaseError), connection.cursor() as cursor:
        alert.delay("ignored")
        cursor.execute("SELECT missing")
    with transaction.atomic():
        alert.delay("closed")
        connection.close()

    assert sent() == ["ignored", "closed"]


@commits
def test_call_is_not_doubled_without_autocommit(alert):
    transaction.set_autocommit(False)
    with transaction.atomic():
        alert.delay("once")
    transaction.commit()
    transaction.rollback()
    transaction.set_autocommit(True)

    assert sent() == ["once"]
