"""Prepare the database of a test for the worker of start_worker(), which runs in threads."""

import time
from typing import Any

from django.db import OperationalError, connections
from django.db.backends.signals import connection_created

from ...exceptions import TransactionRefused
from ...transactions.django_internals import is_in_test_case
from ...utils.foreign_code import own_wrapper
from ...worker.claiming.startup import check_writable

LOCK_TIMEOUT, RETRY_INTERVAL = 30.0, 0.002
"""Seconds to wait for a table of an in-memory database, and between two attempts."""


def prepare_test(using: str) -> None:
    """Raise any error in the test's thread, which would wait forever for a worker that fails."""
    if is_in_test_case(connections[using]):
        raise TransactionRefused(
            "A worker cannot see the tasks of a TestCase, which never commits. Use a "
            "TransactionTestCase, or call django_mqlite.testing.drain() instead."
        )
    _wait_for_tables(connections[using])
    connection_created.connect(_wait_for_tables)
    check_writable(using)


def _wait_for_tables(connection: Any, **_: Any) -> None:
    """Retry statements in Django's in-memory database, whose table locks have no timeout."""
    is_in_memory = connection.vendor == "sqlite" and connection.is_in_memory_db()
    if is_in_memory and _retry not in connection.execute_wrappers:
        connection.execute_wrappers.insert(0, _retry)


@own_wrapper
def _retry(execute: Any, sql: str, params: Any, many: bool, context: Any) -> Any:
    deadline = time.monotonic() + LOCK_TIMEOUT
    while True:
        try:
            return execute(sql, params, many, context)
        except OperationalError as error:
            is_locked = str(error).startswith(("database table is", "database schema is locked"))
            if many or not is_locked or time.monotonic() > deadline:
                raise
        time.sleep(RETRY_INTERVAL)
