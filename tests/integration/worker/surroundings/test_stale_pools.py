"""A handler never gets a connection that the server has closed while it was in Django's pool."""

import asyncio
from contextlib import closing
from unittest.mock import Mock

import pytest
from django.db import connection, connections
from psycopg_pool import ConnectionPool

from django_mqlite.handlers import Handler
from django_mqlite.models import Message
from django_mqlite.transactions import stale_connections
from django_mqlite.worker.surroundings import handler_connections
from tests.support.attempts import run_attempt
from tests.support.engines import execute
from tests.support.operations import enqueue_and_claim
from tests.support.steps import HANDLER_FLAVOURS, function_of, run_handler
from tests.support.waiting import HOUR, PATIENCE

pytestmark = [
    pytest.mark.postgresql_only("only PostgreSQL has a pool"),
    pytest.mark.django_db(transaction=True),
]

SIZE = 8
"""With its own check, a pool gives up before it has tried this many broken connections."""


@pytest.fixture
def add_pool(transactional_db, django_db_blocker, monkeypatch):
    """Return a function that adds the alias "pooled" with these settings, and returns its pool."""
    monkeypatch.setattr(stale_connections, "IDLE_AFTER", HOUR)

    def add(**settings):
        options = {"application_name": "pooled", "pool": {"min_size": SIZE, "timeout": 15}}
        connections.settings["pooled"] = {
            **connection.settings_dict,
            "OPTIONS": options,
            **settings,
        }
        return connections["pooled"].pool

    with django_db_blocker.unblock():
        yield add
        connections["pooled"].close()
        connections["pooled"].close_pool()
    del connections["pooled"], connections.settings["pooled"]


def end_sessions():
    with closing(connections["default"].copy()) as other:
        execute(
            other,
            "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity"
            " WHERE application_name = 'pooled'",
        )


def query(message=None):
    execute(connections["pooled"], "SELECT 1")


def deliver(queue, function=query):
    """Run the handler in this thread, without a main loop; return its error."""
    handlers = {"jobs": Handler(queue="jobs", function=function)}
    return run_attempt(enqueue_and_claim(queue), handlers).error


@pytest.mark.parametrize("flavour", HANDLER_FLAVOURS)
def test_handler_of_any_flavour_gets_a_working_connection(add_pool, queue, flavour):
    add_pool().open(wait=True, timeout=PATIENCE)
    Message.objects.enqueue("jobs", None)
    end_sessions()

    run_handler(function_of(flavour, query), atomic=flavour == "atomic")

    assert not Message.objects.exists()


def test_thread_of_a_coroutine_gets_a_working_connection(add_pool, queue):
    add_pool().open(wait=True, timeout=PATIENCE)
    Message.objects.enqueue("jobs", None)
    end_sessions()

    def query_and_close():
        with closing(connections["pooled"]):
            query()

    async def work(message):
        await asyncio.to_thread(query_and_close)

    run_handler(work)

    assert not Message.objects.exists()


@pytest.mark.parametrize("has_health_checks", [False, True])
def test_connections_used_just_before_are_replaced(add_pool, queue, has_health_checks):
    add_pool(CONN_HEALTH_CHECKS=has_health_checks).open(wait=True, timeout=PATIENCE)
    errors = [deliver(queue) for _ in range(SIZE)]

    end_sessions()
    errors += [deliver(queue) for _ in range(SIZE)]

    assert errors == [None] * 2 * SIZE


def test_pool_that_is_created_during_a_delivery_is_checked(add_pool, queue):
    def work(message):
        pool = add_pool()
        query()
        connections["pooled"].close()
        pool.wait(PATIENCE)
        end_sessions()
        query()

    assert deliver(queue, work) is None


def test_connection_that_was_dropped_silently_is_replaced(add_pool, queue, monkeypatch):
    add_pool().open(wait=True, timeout=PATIENCE)
    errors = [deliver(queue) for _ in range(SIZE)]
    monkeypatch.setattr(stale_connections, "is_readable", lambda driver: False)
    monkeypatch.setattr(stale_connections, "IDLE_AFTER", 0)

    end_sessions()
    errors.append(deliver(queue))

    assert errors == [None] * (SIZE + 1)


@pytest.mark.parametrize(("has_health_checks", "tests"), [(False, SIZE), (True, 3 * SIZE)])
def test_busy_connection_is_tested_only_for_conn_health_checks(
    add_pool, queue, monkeypatch, has_health_checks, tests
):
    check = Mock(wraps=ConnectionPool.check_connection)
    monkeypatch.setattr(ConnectionPool, "check_connection", check)
    add_pool(CONN_HEALTH_CHECKS=has_health_checks).open(wait=True, timeout=PATIENCE)

    errors = {deliver(queue) for _ in range(3 * SIZE)}

    assert (errors, check.call_count) == ({None}, tests)


def test_process_without_handlers_keeps_its_pool_unchanged(add_pool, monkeypatch):
    monkeypatch.setattr(handler_connections, "_threads", {})  # other tests may leave stuck ones
    monkeypatch.setattr(ConnectionPool, "check_connection", check := Mock())
    add_pool()

    for _ in range(2):
        query()
        connections["pooled"].close()

    assert not check.called
