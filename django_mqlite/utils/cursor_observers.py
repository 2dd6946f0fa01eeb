"""Detect tools that observe Django's cursor. If there are none, the queue may bypass it."""

from asyncio import _get_running_loop
from functools import lru_cache
from types import FunctionType
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.utils import CursorWrapper


def is_unobserved(connection: BaseDatabaseWrapper) -> bool:
    """Return whether Django's cursor would only pass a statement on: not log, wrap or refuse it.

    Monitoring tools and test frameworks replace methods of the connection or of the cursor.
    """
    wrapper = type(connection)
    return (
        connection.connection is not None
        and not (connection.execute_wrappers or connection.needs_rollback)
        and not connection.queries_logged
        and "cursor" not in connection.__dict__
        and _are_original(wrapper.cursor, wrapper.ensure_connection, CursorWrapper.execute)
        and _get_running_loop() is None
    )


@lru_cache(maxsize=8, typed=True)  # typed, because a proxy of a function is equal to it
def _are_original(*methods: Any) -> bool:
    return all(
        type(method) is FunctionType
        and method.__globals__["__name__"].startswith(("django.db.", "django.utils."))
        for method in methods
    )
