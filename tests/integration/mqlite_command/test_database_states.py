"""mqlite with a database that is empty, read-only or locked."""

from contextlib import closing

import pytest
from django.core.management import CommandError
from django.db import connection

from django_mqlite.models import DeadLetter
from tests.support.bulk import restart_ids
from tests.support.operations import dead_letter
from tests.support.transactions import connect_driver, lock_tables

from .calls import answer, mqlite


def execute(sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (["stats"], "There are no queues."),
        (["errors"], "There are no dead letters."),
        (["list"], "There are no such messages."),
        (["list", "--state", "active"], "There are no such messages."),
        (["list", "--search", "x"], "There are no such messages."),
        (["why", "1"], "there has never been a #1"),
        (["health"], "healthy"),
        (["doctor", "--quick"], "integrity: not checked"),
        (["subscribe", "orders", "stock"], "Queue stock subscribed to topic orders: every message"),
    ],
    ids=" ".join,
)
@pytest.mark.usefixtures("message_words")
def test_empty_database_is_no_error(db, arguments, text):
    for table in ("mqlite_messages", "mqlite_queues"):
        execute(f"DELETE FROM {table}")
    restart_ids()

    assert text in mqlite(*arguments)
    assert answer(*arguments)


@pytest.mark.sqlite_only("makes the open connection read-only by a pragma")
@pytest.mark.parametrize(
    "command", [("redrive", "jobs", "--yes"), ("purge", "jobs", "--all", "--yes")], ids=" ".join
)
def test_read_only_database_keeps_dead_letters(queue, command):
    dead_letter("jobs")
    execute("PRAGMA query_only = 1")

    try:
        with pytest.raises(CommandError, match=r"readonly database .*cannot be written"):
            mqlite(*command)
    finally:
        execute("PRAGMA query_only = 0")

    assert DeadLetter.objects.count() == 1


@pytest.mark.django_db(transaction=True)
@pytest.mark.not_on_libsql("the server ends the other transaction")
def test_locked_database_can_be_inspected_but_not_changed(queue, monkeypatch):
    dead_letter("jobs")
    is_sqlite = connection.vendor == "sqlite"
    execute("PRAGMA busy_timeout = 10" if is_sqlite else "SET lock_timeout = 10")
    if hasattr(connection.connection, "timeout"):  # the package's engine does its own waiting
        monkeypatch.setattr(connection.connection, "timeout", 0.01)
    refusal = r"database is locked .*another writer" if is_sqlite else "lock timeout"

    with closing(connect_driver(connection)) as other:
        lock_tables(other)
        assert answer("stats")["queues"][0]["counts"]["dead_lettered"] == 1
        with pytest.raises(CommandError, match=refusal):
            mqlite("redrive", "jobs", "--yes")
        other.execute("ROLLBACK")
    connection.close()

    assert DeadLetter.objects.count() == 1
