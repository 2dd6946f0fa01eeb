"""System checks, by subject, and the diagnosis of `mqlite doctor`; this module picks the database.

Every hint contains the cure and names no page, because the manual is not installed with the wheel.
"""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ..conf import get_settings
from ..routers import queue_alias
from ..transactions import own_settings
from ..transactions.django_internals import is_test_run
from ..transactions.schema_check import uses_psycopg2

_checked: ContextVar[str | None] = ContextVar("mqlite_checked", default=None)


@contextmanager
def checking(alias: str) -> Iterator[None]:
    """Run the checks on this database instead of the routers' choice."""
    token = _checked.set(alias)
    try:
        yield
    finally:
        _checked.reset(token)


@contextmanager
def without_opening_pool() -> Iterator[None]:
    """Decorate a check that queries: `test --parallel` forks after the checks.

    Its processes would inherit an open pool, and share its connections to the wrong database.
    """
    connection = checked_connection("postgresql") if is_test_run() else None
    with ExitStack() as stack:
        if connection is not None and connection.settings_dict["OPTIONS"].get("pool"):
            stack.enter_context(own_settings(connection))
        yield


def settings_are_valid() -> bool:
    """Return whether MQLITE is valid, which all checks but check_settings require."""
    try:
        get_settings()
    except ImproperlyConfigured:
        return False
    return True


def routing_error() -> Exception | None:
    """Return the error with which the routers fail to choose the queue's database, or None."""
    try:
        alias = queue_alias()
    except Exception as error:  # noqa: BLE001 - the project's routers may raise anything
        return error
    return None if alias in connections else LookupError(f"{alias} is not in DATABASES")


def checked_connection(*vendors: str) -> BaseDatabaseWrapper | None:
    """Return the connection to check; None if it is unknown or not of these vendors.

    Without `vendors`, every vendor is accepted.
    """
    if not settings_are_valid():
        return None
    if not _checked.get() and routing_error():
        return None
    connection = connections[_checked.get() or queue_alias()]
    return connection if not vendors or connection.vendor in vendors else None


def queried_connection(
    databases: Sequence[str] | None, *vendors: str
) -> BaseDatabaseWrapper | None:
    """Return checked_connection() if it is among the `databases` that a check may query."""
    connection = checked_connection(*vendors)
    if connection is None or uses_psycopg2(connection):  # check_postgresql reports the driver
        return None
    return connection if connection.alias in (databases or ()) else None
