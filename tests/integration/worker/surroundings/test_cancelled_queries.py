"""A cancelled call of the driver raises a due interruption, unless atomic() needs its error."""

from contextlib import nullcontext

import pytest
from django.contrib.auth.models import Group
from django.db import OperationalError, connections, transaction

from django_mqlite.utils.foreign_code import logger
from django_mqlite.worker.running.interrupts import Interruption
from django_mqlite.worker.surroundings.sqlite_calls import DriverCalls

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.rule("14.7")]


def interrupt():
    raise Interruption


@pytest.fixture
def cancel_next_call(monkeypatch):
    connection = connections["default"]

    def cancel(raise_due):
        answers = iter([True])
        calls = DriverCalls(connection, raise_due)
        monkeypatch.setitem(vars(connection), "wrap_database_errors", calls)
        connection.connection.set_progress_handler(lambda: next(answers, False), 1)

    connection.ensure_connection()
    yield cancel
    connection.connection.set_progress_handler(None, 1)


@pytest.mark.parametrize(
    ("raise_due", "error"), [(interrupt, Interruption), (nullcontext, OperationalError)]
)
def test_query_raises_the_interruption_only_if_one_is_due(cancel_next_call, raise_due, error):
    cancel_next_call(raise_due)

    with pytest.raises(error):
        Group.objects.count()


def test_savepoint_keeps_its_error_and_nothing_is_committed(cancel_next_call):
    def create():
        with transaction.atomic(), transaction.atomic():
            Group.objects.create(name="half")
            cancel_next_call(interrupt)

    with pytest.raises(OperationalError):
        create()

    assert not Group.objects.exists()


def test_block_that_catches_a_cancelled_read_still_commits(cancel_next_call):
    with transaction.atomic():
        Group.objects.create(name="before")
        cancel_next_call(nullcontext)
        with pytest.raises(OperationalError):
            Group.objects.count()
        Group.objects.create(name="after")

    assert Group.objects.count() == 2


def test_log_handler_does_not_swallow_the_interruption(cancel_next_call, monkeypatch):
    errors = []

    def emit(record):
        try:
            Group.objects.count()
        except BaseException as error:  # noqa: BLE001
            errors.append(type(error))

    monkeypatch.setattr(logger.logger, "callHandlers", emit)
    cancel_next_call(interrupt)

    logger.error("to a handler that queries")

    assert errors == [OperationalError]
