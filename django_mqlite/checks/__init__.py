"""System checks, by subject, and the diagnosis of `mqlite doctor`; this module picks the database.

Every hint contains the cure and names no page, because the manual is not installed with the wheel.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ..conf import get_settings
from ..routers import queue_alias

_checked: ContextVar[str | None] = ContextVar("mqlite_checked", default=None)


@contextmanager
def checking(alias: str) -> Iterator[None]:
    """Run the checks on this database instead of the routers' choice."""
    token = _checked.set(alias)
    try:
        yield
    finally:
        _checked.reset(token)


def settings_are_valid() -> bool:
    """Return whether MQLITE is valid, which all checks but check_settings require."""
    try:
        get_settings()
    except ImproperlyConfigured:
        return False
    return True


def checked_connection(*vendors: str) -> BaseDatabaseWrapper | None:
    """Return the connection to check; None if MQLITE is invalid or it is not of these vendors.

    Without `vendors`, every vendor is accepted.
    """
    if not settings_are_valid():
        return None
    connection = connections[_checked.get() or queue_alias()]
    return connection if not vendors or connection.vendor in vendors else None


def queried_connection(
    databases: Sequence[str] | None, *vendors: str
) -> BaseDatabaseWrapper | None:
    """Return checked_connection() if it is among the `databases` that a check may query."""
    connection = checked_connection(*vendors)
    return connection if connection is not None and connection.alias in (databases or ()) else None
