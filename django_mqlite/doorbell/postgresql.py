"""The doorbell of a PostgreSQL database: a notification after each commit.

It is sent after the transaction and not in it: PostgreSQL lets only one transaction with a
notification commit at a time, and would make the project's transactions wait for each other.

A process that waits has a connection of its own to listen. Through a pooler that gives each
transaction another connection, it hears nothing and polls; MQLITE["LISTEN"] can name the server.
"""

import contextlib
import time
from typing import TYPE_CHECKING

from django.db import Error

from ..conf import get_settings
from ..store.postgresql.transactions import (
    CHANNEL,
    RESULTS_CHANNEL,
    WAITING,
    notify,
    notify_results,
    notify_waiting,
)

if TYPE_CHECKING:
    from django.db.backends.postgresql.base import DatabaseWrapper

SLOW_POLL = 1.0
FAST_POLL = 0.2
"""Seconds between two queries for commits that were not heard: with and without a listener."""

CONNECT_TIMEOUT = 5
"""Seconds, unless OPTIONS of the database has a `connect_timeout`."""

PARAMETERS = {
    "HOST": "host",
    "PORT": "port",
    "NAME": "dbname",
    "USER": "user",
    "PASSWORD": "password",
}
"""The driver's names for the keys of MQLITE["LISTEN"]."""


def ring(connection: "DatabaseWrapper") -> None:
    """Notify the processes that listen."""
    if get_settings().listen:
        with contextlib.suppress(Error):
            notify(connection)


AWAITED_FOR = 10.0
"""Seconds that a worker rings for results after it has received an announcement."""

_awaited_until: dict[str, float] = {}


def announce_waiting(connection: "DatabaseWrapper") -> None:
    """Notify the workers that this process waits for results."""
    if get_settings().listen:
        with contextlib.suppress(Error):
            notify_waiting(connection)


def is_awaited(connection: "DatabaseWrapper") -> bool:
    """Return whether a listener of this process has received an announcement recently."""
    return time.monotonic() < _awaited_until.get(connection.alias, 0)


def ring_results(connection: "DatabaseWrapper") -> None:
    """Notify the processes that wait for results."""
    with contextlib.suppress(Error):
        notify_results(connection)


class Listener:
    """A connection that becomes readable when a notification arrives."""

    def __init__(self, connection: "DatabaseWrapper", *, results: bool = False) -> None:
        self._alias = connection.alias
        self._errors = connection.Database.Error
        parameters = {
            "connect_timeout": CONNECT_TIMEOUT,
            "target_session_attrs": "read-write",  # a standby has no notifications
            **connection.get_connection_params(),
        }
        if not isinstance(address := get_settings().listen, bool):
            parameters |= {PARAMETERS[name]: value for name, value in address.items()}
        self._connection = connection.Database.connect(**parameters)
        try:
            self._connection.autocommit = True
            self._connection.execute(f"LISTEN {CHANNEL}")
            if results:
                self._connection.execute(f"LISTEN {RESULTS_CHANNEL}")
            self._descriptor = int(self._connection.fileno())
        except BaseException:
            self._connection.close()
            raise

    def fileno(self) -> int:
        """Return the descriptor of the socket, for selectors, also after the connection broke."""
        return self._descriptor

    def drain(self) -> None:
        """Discard pending notifications. Raises OSError if the connection is broken."""
        driver = self._connection.pgconn
        try:
            driver.consume_input()
            while (notification := driver.notifies()) is not None:
                if notification.extra.decode(errors="replace") == WAITING:
                    _awaited_until[self._alias] = time.monotonic() + AWAITED_FOR
        except self._errors as error:
            raise OSError(str(error)) from error

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()


def open_doorbell(connection: "DatabaseWrapper", *, results: bool = False) -> Listener | None:
    """Return a listener, or None if it is turned off or cannot connect."""
    if not get_settings().listen:
        return None
    with contextlib.suppress(connection.Database.Error, OSError):
        return Listener(connection, results=results)
    return None
