"""Which requests the engine repeats, and what it reports. These tests need no libSQL server."""

import os
import socket
from contextlib import nullcontext, suppress

import pytest
from django.db import IntegrityError, transaction

from django_mqlite.admin.base import nothing_changed
from django_mqlite.http.errors import refusal_of
from django_mqlite.libsql import OutcomeUnknown, ServerUnavailable, TransactionLost, stream
from django_mqlite.libsql.connection import RETRY_FOR, kind_of
from django_mqlite.libsql.errors import TransactionTooLarge
from django_mqlite.queue.support.decorator import operation
from django_mqlite.transactions import libsql as transactions
from django_mqlite.transactions import schema_check
from django_mqlite.transactions.outages import is_outage
from django_mqlite.transactions.rollbacks import write_despite_rollback
from tests.libsql.relay import (
    DROP_REPLY,
    HALF_REPLY,
    RESULT,
    SERVER_TIME,
    SILENCE,
    pipeline_reply,
    steps_of,
)
from tests.support.engines import execute

READ, WRITE, OTHER = "SELECT x FROM t", "INSERT INTO t VALUES (1)", "DELETE FROM t"

EXPIRED = 400, b'{"message":"The stream has expired due to inactivity","code":"STREAM_EXPIRED"}'
BUSY = 429, b'{"error":"Timed out while opening database connection"}'
TIMEOUT = {"message": "Transaction timed out", "code": "TRANSACTION_TIMEOUT"}
BLOCKED = {"message": "Operation was blocked: quota", "code": "BLOCKED"}
NO_ROW_WRITTEN = pipeline_reply([RESULT | {"affected_row_count": 0}] * 9)

UNCERTAIN = {
    "no reply": DROP_REPLY,
    "half a reply": HALF_REPLY,
    "only a baton": (200, b'{"baton": "next"}'),
    "a web page": (200, b"<html>"),
    "sent twice": (400, b"Received a baton that has already been used"),
    **{str(status): (status, b"") for status in (202, 408, 500, 502, 503, 504)},
}
ENDED = {
    "expired": EXPIRED,
    "restarted": (400, b"Received an invalid baton"),
    "timed out": pipeline_reply([None] * 9, [TIMEOUT] * 9),
    "skipped": pipeline_reply([None] * 9),
}


def each(faults):
    return pytest.mark.parametrize("fault", faults.values(), ids=faults)


@each(UNCERTAIN | {"expired": EXPIRED, "busy": BUSY})
def test_read_is_repeated(remote, stub, fault):
    execute(remote, OTHER)
    stub.fail(READ, fault)

    assert execute(remote, READ) == [(SERVER_TIME,)]
    assert stub.count(READ) == 2


@each(ENDED | {"busy": BUSY})
def test_write_that_did_not_run_is_repeated(remote, stub, fault):
    execute(remote, OTHER)
    stub.fail(WRITE, fault)

    execute(remote, WRITE)

    assert stub.count(WRITE) == 2


@each(UNCERTAIN)
def test_write_that_may_have_run_is_not_repeated(remote, stub, fault):
    stub.fail(WRITE, fault)

    with pytest.raises(OutcomeUnknown):
        execute(remote, WRITE)

    assert execute(remote, READ)
    assert stub.count(WRITE) == 1


@each(UNCERTAIN)
@pytest.mark.parametrize("is_committed", [True, False])
def test_commit_that_may_have_run_is_unknown_and_runs_no_hook(
    remote, stub, fault, is_committed, monkeypatch
):
    monkeypatch.setattr(schema_check, "readable", {("remote", stub.url)})
    stub.fail("COMMIT", fault)
    if is_committed:
        stub.fail("mqlite_settlement_receipts", NO_ROW_WRITTEN)

    with pytest.raises(OutcomeUnknown) as raised, transaction.atomic("remote"):
        write_despite_rollback("remote", lambda: execute(remote, WRITE))
        transaction.on_commit(pytest.fail, "remote")

    assert "Nothing" not in nothing_changed(raised.value)
    refusal = refusal_of(raised.value)
    assert (refusal.status, refusal.code) == (503, "outcome_unknown")
    # Looking up the receipt is a transaction, and so is a repeated write.
    assert (stub.count(WRITE), stub.count("COMMIT")) == ((1, 2) if is_committed else (2, 3))


@each(ENDED)
def test_commit_of_an_ended_transaction_is_known_to_have_failed(remote, stub, fault):
    stub.fail("COMMIT", fault)

    with pytest.raises(TransactionLost), transaction.atomic("remote"):
        execute(remote, OTHER)
        write_despite_rollback("remote", lambda: execute(remote, WRITE))

    assert (stub.count(OTHER), stub.count(WRITE)) == (1, 2)


@pytest.mark.parametrize("is_atomic", [False, True])
def test_blocked_database_is_unavailable(remote, stub, is_atomic):
    stub.fail(WRITE, pipeline_reply([None, RESULT, RESULT], [BLOCKED]))
    block = transaction.atomic("remote") if is_atomic else nullcontext()

    with pytest.raises(ServerUnavailable, match="blocked: quota") as raised, block:
        execute(remote, OTHER)
        execute(remote, WRITE)

    assert is_outage("remote", raised.value)
    assert (stub.count(WRITE), stub.count("COMMIT")) == (1, 0)
    assert execute(remote, READ)


@pytest.mark.sample
def test_refused_commit_is_repeated_on_the_same_stream(remote, stub):
    stub.fail("COMMIT", BUSY)

    with transaction.atomic("remote"):
        execute(remote, WRITE)

    assert [request["baton"] for request in stub.requests] == [None, "next", "next"]


@each(UNCERTAIN)
def test_first_statement_of_a_transaction_is_repeated_on_a_new_stream(remote, stub, fault):
    stub.fail(WRITE, fault)

    with transaction.atomic("remote"):
        execute(remote, WRITE)

    attempt = ["PRAGMA foreign_keys = ON", "BEGIN IMMEDIATE", WRITE]
    assert stub.batches == [attempt, attempt, ["COMMIT"]]
    assert stub.requests[-2]["baton"] is None
    assert steps_of(stub.requests[-1])[0]["condition"] == stream.IN_TRANSACTION


@each(UNCERTAIN | ENDED)
def test_nothing_follows_the_end_of_a_transaction_even_if_errors_are_caught(remote, stub, fault):
    stub.fail(WRITE, fault)

    with pytest.raises(TransactionLost), transaction.atomic("remote"):
        execute(remote, READ)
        for sql in (WRITE, OTHER):
            with suppress(TransactionLost), transaction.atomic("remote"):
                execute(remote, sql)

    assert [batch[-1] for batch in stub.batches] == [READ, WRITE]
    assert execute(remote, OTHER)


def test_begin_that_has_outwaited_its_stream_is_repeated(remote, stub, time):
    stub.choose_fault = lambda statements: time.sleep(0 if time.monotonic() else 12)

    with transaction.atomic("remote"):
        execute(remote, WRITE)

    assert (stub.count("BEGIN IMMEDIATE"), stub.count("COMMIT")) == (2, 1)


@pytest.mark.parametrize(("statements", "attempts"), [(2, 2), (30, 1)])
def test_operation_is_repeated_after_a_stall_but_not_if_too_large(
    remote, stub, statements, attempts
):
    @operation(retries=True)
    @transaction.atomic("remote")
    def write(using):
        for _ in range(statements):
            execute(remote, WRITE)

    stub.fail("COMMIT", ENDED["timed out"])

    with suppress(TransactionTooLarge):
        write("remote")

    assert stub.count("COMMIT") == attempts


def test_postponed_write_fails_the_commit(remote, stub):
    error = {"message": "UNIQUE constraint failed", "code": "SQLITE_CONSTRAINT"}
    stub.fail("COMMIT", pipeline_reply([None, None, RESULT, RESULT], [error]))

    with pytest.raises(IntegrityError), transaction.atomic("remote"):
        execute(remote, READ)
        remote.execute_later(WRITE, {})

    assert stub.batches[1:] == [[WRITE, "COMMIT"]]


def test_error_that_rolls_back_ends_the_block(remote, stub):
    error = {"message": "SQLite error: UNIQUE constraint failed", "code": "SQLITE_CONSTRAINT"}
    stub.fail(WRITE, pipeline_reply([None, RESULT, None], [error]))

    with pytest.raises(TransactionLost, match="UNIQUE"), transaction.atomic("remote"):
        execute(remote, READ)
        with pytest.raises(IntegrityError):
            execute(remote, WRITE)


def test_silent_server_is_given_up(remote, stub):
    remote.settings_dict["OPTIONS"]["timeout"] = 0.2
    stub.fail(WRITE, SILENCE)

    with pytest.raises(OutcomeUnknown, match="timed out"):
        execute(remote, WRITE)


def test_refused_connection_is_retried_briefly_and_is_not_unknown(remote, time):
    with socket.socket() as closed, pytest.raises(ServerUnavailable):
        closed.bind(("127.0.0.1", 0))
        remote.settings_dict["NAME"] = f"http://127.0.0.1:{closed.getsockname()[1]}"
        execute(remote, WRITE)

    assert RETRY_FOR / 2 < time.monotonic() <= RETRY_FOR


@pytest.mark.parametrize("status", [307, 401, 403, 404, 413])
def test_refusal_or_redirect_is_final(remote, stub, status):
    stub.fail(WRITE, (status, b""))

    with pytest.raises(ServerUnavailable, match=str(status)):
        execute(remote, WRITE)

    assert len(stub.requests) == 1


def test_new_stream_keeps_foreign_keys_off_and_changes_the_data_version(remote, stub, time):
    execute(remote, "PRAGMA foreign_keys = OFF")
    first, second = (execute(remote, "PRAGMA data_version") for _ in range(2))
    time.sleep(stream.MAX_IDLE)

    assert first == second != execute(remote, "PRAGMA data_version")
    assert stub.batches[-1][0] == "PRAGMA foreign_keys = OFF"


def test_fork_leaves_the_stream_of_its_parent_alone(remote, stub, monkeypatch):
    with pytest.raises(TransactionLost, match="forked"), transaction.atomic("remote"):
        execute(remote, WRITE)
        monkeypatch.setattr(os, "getpid", lambda: 0)
    execute(remote, READ)

    assert [request["baton"] for request in stub.requests] == [None, None]


def test_transactions_have_the_time_of_the_server(remote):
    with transactions.write_transaction(remote) as (_, exact):
        assert exact == SERVER_TIME
    with transactions.write_lock(remote) as (_, estimated):
        assert estimated == pytest.approx(SERVER_TIME, abs=60_000)


@pytest.mark.parametrize(
    ("sql", "kind"),
    [
        ("/* INSERT */ -- a\n select 1", "SELECT"),
        ("/* SELECT */ delete from t", "DELETE"),
        ("WITH a AS (SELECT 1) SELECT * FROM a", "SELECT"),
        ("WITH a AS (SELECT 1) insert into t SELECT * FROM a", "WITH"),
        ("rollback transaction to s", "SAVEPOINT"),
        ("end;", "COMMIT"),
        ("-- only a comment", ""),
    ],
)
def test_kind_of_a_statement(sql, kind):
    assert kind_of(sql) == kind
