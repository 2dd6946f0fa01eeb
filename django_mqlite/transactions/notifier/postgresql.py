"""The notifier of a PostgreSQL database: a notification after each commit.

It is sent after the transaction and not in it: PostgreSQL lets only one transaction with a
notification commit at a time, and would make the project's transactions wait for each other.

A process that waits has a connection of its own to listen. Through a pooler that gives each
transaction another connection, it hears nothing and polls; MQLITE["LISTEN"] can name the server.

An enqueue sends a notification only while a listener holds a shared advisory lock. A busy worker
mutes its listener by releasing that lock, because it will claim again anyway. A muted listener
still receives the notifications that other listeners have requested.
"""

import contextlib
import math
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from django.db import Error

from ...conf import get_settings
from ...store.base.statement import Statement
from ...store.database.transactions import (
    ANNOUNCE_WAITING,
    CHANNEL,
    DECLINE_NOTIFICATIONS,
    NOTIFY,
    NOTIFY_RESULTS,
    REQUEST_NOTIFICATIONS,
    RESULTS_CHANNEL,
    WAITING,
)
from .. import vendor_module
from ..own_connections import is_direct, past_wrappers, session_id

if TYPE_CHECKING:
    from django.db.backends.postgresql.base import DatabaseWrapper

SLOW_POLL = 1.0
FAST_POLL = 0.2
"""Seconds between two polls for commits without a notification: with and without a listener."""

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


def notify(connection: DatabaseWrapper) -> None:
    """Notify the processes that listen."""
    if get_settings().listen:
        _send(connection, NOTIFY)


def _send(connection: DatabaseWrapper, notification: Statement) -> None:
    """Ignore errors, because the processes that wait also poll."""
    with contextlib.suppress(Error):
        if connection.execute_wrappers or connection.connection is None:  # connecting may add one
            past_wrappers(connection, partial(notification.run, connection))
        else:
            notification.run(connection)


AWAITED_FOR = 10.0
"""Seconds that a worker sends notifications of results after it has received an announcement."""

_awaited_until: dict[str, float] = {}


def announce_waiting(connection: DatabaseWrapper) -> None:
    """Notify the workers that this process waits for results."""
    if get_settings().listen:
        _send(connection, ANNOUNCE_WAITING)


def is_awaited(connection: DatabaseWrapper) -> bool:
    """Return whether a listener of this process has received an announcement recently."""
    return time.monotonic() < _awaited_until.get(connection.alias, 0)


def notify_results(connection: DatabaseWrapper) -> None:
    """Notify the processes that wait for results."""
    _send(connection, NOTIFY_RESULTS)


MUTE_AFTER = 0.1
"""Seconds that a process must be busy before it mutes its listener."""

FIRST_PAUSE = 0.002
"""Seconds from unmuting to the first poll. A transaction that enqueued while the listener was muted
may still commit, and sends no notification."""


class Listener:
    """A connection that becomes readable when a notification arrives.

    A listener for `results` does not request the notifications of enqueues. Behind a transaction
    pooler, a listener stays idle, because other clients would inherit its LISTEN and its lock.
    """

    def __init__(self, connection: DatabaseWrapper, *, results: bool = False) -> None:
        self._alias = connection.alias
        self._can_mute = self._is_muted = self._awaits_answer = False
        self._busy_since, self._switched_at = math.inf, -math.inf
        self._errors = connection.Database.Error
        parameters = {"connect_timeout": CONNECT_TIMEOUT, **connection.get_connection_params()}
        for name in ("MAX_CONNS", "REUSE_CONNS"):  # django-db-geventpool's, which psycopg refuses
            parameters.pop(name, None)
        if not isinstance(address := get_settings().listen, bool):
            parameters |= {PARAMETERS[name]: value for name, value in address.items()}
        connect_to_primary = vendor_module("postgresql").connect_to_primary
        connect = partial(connect_to_primary, partial(_connect, connection), parameters)
        self._connection = connect()
        try:
            has_no_pooler = is_direct(self._connection)
            self.is_listening = has_no_pooler or _keeps_session(self._connection, connect)
            if self.is_listening:
                self._listen(results=results)
            self._can_mute = has_no_pooler and not results
            self._descriptor = int(self._connection.fileno())
        except BaseException:
            self._connection.close()
            raise

    def _listen(self, *, results: bool) -> None:
        self._connection.execute(f"LISTEN {CHANNEL}")
        if results:
            self._connection.execute(f"LISTEN {RESULTS_CHANNEL}")
        else:
            self._connection.execute(REQUEST_NOTIFICATIONS)
            self._switched_at = time.monotonic()

    def fileno(self) -> int:
        """Return the descriptor of the socket, for selectors, also after the connection broke."""
        return self._descriptor

    def expect(self, *, messages: bool) -> float:
        """Mute or unmute the listener; return the maximum seconds to wait for a notification.

        A transaction that enqueued while no listener held the lock commits without a notification,
        so after unmuting, the waits start short and then double. This method does not block: the
        server's response ends the next wait. Raises OSError if the connection is broken.
        """
        now = time.monotonic()
        self._busy_since = math.inf if messages else min(self._busy_since, now)
        mute = self._can_mute and now >= self._busy_since + MUTE_AFTER
        if mute != self._is_muted and not self._awaits_answer:
            self._is_muted, self._awaits_answer, self._switched_at = mute, True, now
            statement = DECLINE_NOTIFICATIONS if mute else REQUEST_NOTIFICATIONS
            try:
                self._connection.pgconn.send_query(statement.encode())
            except self._errors as error:
                raise OSError(str(error)) from error
        return max(FIRST_PAUSE, now - self._switched_at) if messages else math.inf

    def drain(self) -> None:
        """Discard pending notifications. Raises OSError if the connection is broken."""
        driver = self._connection.pgconn
        try:
            driver.consume_input()
            while self._awaits_answer and not driver.is_busy():
                if (answer := driver.get_result()) is None:
                    self._awaits_answer = False
                elif answer.error_message:
                    raise OSError(answer.error_message.decode(errors="replace"))
            while (notification := driver.notifies()) is not None:
                if notification.extra.decode(errors="replace") == WAITING:
                    _awaited_until[self._alias] = time.monotonic() + AWAITED_FOR
        except self._errors as error:
            raise OSError(str(error)) from error

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()


def _connect(connection: DatabaseWrapper, parameters: dict[str, Any]) -> Any:
    driver = connection.Database.connect(**{**parameters, "autocommit": True})
    # A pooler without a free session holds the first statement.
    vendor_module("postgresql").limit_silence(driver)
    return driver


PROBES = 5
"""Rounds of _keeps_session(). One is not enough, because a busy transaction pooler can give a
client the same session again by chance."""


def _keeps_session(driver: Any, connect: Callable[[], Any]) -> bool:
    """Return whether a pooler reserves one session for this connection. No session is changed.

    A transaction pooler either rotates its sessions, or gives the last one to the next client.
    """
    own = session_id(driver)
    with contextlib.closing(connect()) as other:
        clients = [driver, driver, other] * PROBES
        return all((session_id(client) == own) == (client is driver) for client in clients)


def open_notifier(connection: DatabaseWrapper, *, results: bool = False) -> Listener | None:
    """Return a listener, or None if it is turned off or cannot connect."""
    if not get_settings().listen:
        return None
    with contextlib.suppress(connection.Database.Error, OSError):
        return Listener(connection, results=results)
    return None
