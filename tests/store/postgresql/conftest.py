"""Connections that run beside each other on PostgreSQL."""

from collections.abc import Callable

import pytest
from django.db import connection, connections

from django_mqlite.store.enqueue import postgresql as enqueue
from django_mqlite.utils.cursor_observers import is_unobserved
from tests.support.sessions import Session


@pytest.fixture(autouse=True)
def _unknown_queues() -> None:
    """Let new connections try the plain insert, whatever queues earlier tests have had."""
    enqueue._function_queues.clear()


@pytest.fixture
def open_session(transactional_db) -> Callable[[], Session]:
    """Open another connection to the test's database."""
    sessions = []

    def open_session() -> Session:
        sessions.append(Session(connection))
        return sessions[-1]

    yield open_session
    for session in sessions:
        session.close()


@pytest.fixture
def first(open_session) -> Session:
    return open_session()


@pytest.fixture
def second(open_session) -> Session:
    return open_session()


@pytest.fixture
def unobserved(transactional_db, django_db_blocker, monkeypatch):
    """Let statements bypass Django's cursor, as in production. Django's test case observes it."""
    monkeypatch.setattr(connections["default"], "execute_wrappers", [])  # loaddata leaves one
    with django_db_blocker.unblock():
        connections["default"].ensure_connection()
        assert is_unobserved(connections["default"])
        yield
