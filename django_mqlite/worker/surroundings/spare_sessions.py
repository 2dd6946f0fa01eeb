"""Pass PostgreSQL sessions from one delivery to the next, although CONN_MAX_AGE is 0.

Django connects and closes as usual, and gets a new psycopg connection each time, so its own setup
and the receivers of connection_created run again. Only libpq's connection is reused: closing resets
it and makes it a *spare*, which the next handler of this process takes. This module needs psycopg.
"""

import math
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache
from threading import local
from typing import Any

import psycopg
from django.db.backends.postgresql.base import DatabaseWrapper
from psycopg import pq, sql
from psycopg.adapt import AdaptersMap

from ...logs import current_message
from ...store.database.session_reset import CAN_RESET, CUSTOM_SETTING, RESET
from ...transactions.stale_connections import is_readable
from ...utils.foreign_code import get_logger
from ...utils.platforms import system
from ...utils.spares import Spares
from .reuse_fallback import has_failed, or_give_up

logger = get_logger("django_mqlite.worker")

MAX_IDLE = 0.1
"""Seconds that a spare waits for a handler."""

MAX_AGE = 10.0
"""Seconds in which a session is reused. Changes such as ALTER ROLE reach only new sessions."""

ANSWER_TIMEOUT = 1.0
"""Seconds that a handler waits for a reset or for CAN_RESET before it opens a new session."""

NOT_REUSED = (
    "sessions of database %r are not reused, because of a pooler, a row-level security policy, a "
    "login trigger or a function that sets a custom setting"
)

_CUSTOM_SETTING = re.compile(CUSTOM_SETTING, re.IGNORECASE)
_SUCCESS = (pq.ExecStatus.COMMAND_OK, pq.ExecStatus.TUPLES_OK)

_CLOSED = pq.PGconn.connect_start(b"invalid")  # libpq refuses this without connecting
_CLOSED.finish()


class Session:
    """A session on the server, and the psycopg connection that opened it, which is never used."""

    def __init__(self, wrapper: Any, original: Any, *, key: object, opened_at: float) -> None:
        self.original, self.pgconn = original, original.pgconn
        self.key, self.opened_at = key, opened_at
        self.isolation_level = wrapper.isolation_level
        self.cursor_factory = type("Cursor", (WatchedCursor, original.cursor_factory), {})
        self.is_reusable = True
        self._access = self._read_access()
        zone = wrapper.timezone_name
        self._reset = RESET + (sql.quote(zone, original).encode() if zone else b"DEFAULT")

    def _read_access(self) -> tuple[bytes | None, bytes | None]:
        """Return the server's values that `target_session_attrs` depends on."""
        status = self.pgconn.parameter_status
        return status(b"in_hot_standby"), status(b"default_transaction_read_only")

    def start_reset(self) -> bool:
        """Send the reset, which releases the locks, without waiting; return whether it was sent."""
        pgconn = self.pgconn
        is_idle = pgconn.transaction_status == pq.TransactionStatus.IDLE
        if not (self.is_reusable and is_idle) or pgconn.pipeline_status:
            return False
        pgconn.notice_handler = self._on_notice
        with suppress(psycopg.Error):
            pgconn.send_query(self._reset)
            return True
        return False

    def _on_notice(self, notice: object) -> None:
        """libpq reports the error with which the server ends an idle session as a notice."""
        self.is_reusable = False

    def finish_reset(self) -> bool:
        """Wait for the reset; return whether it has succeeded and the session is still alive."""
        pgconn = self.pgconn
        with suppress(psycopg.Error):
            temporary_schemas = [r.get_value(0, 0) for r in _results(self.original) if r.ntuples]
            if temporary_schemas != [b"0"]:
                return False
            pgconn.consume_input()  # raises if the server has closed the socket
            while pgconn.notifies():
                pass
            return self.is_reusable and self._read_access() == self._access
        return False

    def close(self) -> None:
        self.original.close()


class WatchedCursor:
    """A cursor mixin that prevents the reuse of a session after an error or a custom setting.

    No reset removes a setting such as `app.tenant`: the next handler would read '' instead of NULL.
    """

    connection: Connection

    def execute(self, query: Any, *args: Any, **options: Any) -> Any:
        return self._watch(super().execute, query, *args, **options)  # type: ignore[misc]

    def executemany(self, query: Any, *args: Any, **options: Any) -> Any:
        return self._watch(super().executemany, query, *args, **options)  # type: ignore[misc]

    def _watch(self, execute: Any, query: Any, /, *args: Any, **options: Any) -> Any:
        text = query.as_string(self.connection) if isinstance(query, sql.Composable) else query
        if not isinstance(text, str) or _CUSTOM_SETTING.search(text):
            self.connection.end_reuse()
        try:
            return execute(query, *args, **options)
        # Django keeps its connection after these too
        except psycopg.DataError, psycopg.IntegrityError:
            raise
        except BaseException:
            self.connection.end_reuse()
            raise


class Connection(psycopg.Connection[Any]):
    """One use of a session. Once it is closed, neither it nor its cursors can reach the session."""

    def __init__(self, session: Session) -> None:
        original = session.original
        super().__init__(session.pgconn, original.row_factory)
        self.session: Session | None = session
        self.cursor_factory = session.cursor_factory
        self.prepare_threshold = original.prepare_threshold
        self._adapters = adapters = AdaptersMap(original.adapters)  # see tests/private_apis
        if self.adapters is not adapters:  # without Django's, queries would return wrong values
            raise AttributeError("Connection._adapters has no effect")
        if original.isolation_level is not None:
            self.isolation_level = original.isolation_level

    def end_reuse(self) -> None:
        """Make close() end the session."""
        if (session := self.session) is not None:
            session.is_reusable = False

    def cancel(self) -> None:
        self.end_reuse()  # the request may arrive during a later query
        super().cancel()

    def cancel_safe(self, **options: Any) -> None:
        self.end_reuse()
        super().cancel_safe(**options)

    def close(self) -> None:
        # First, so that another thread's query or cancellation either fails or is noticed below.
        self.pgconn = _CLOSED
        session, self.session = self.session, None
        self._closed = True
        if session is None:
            return
        is_watched = WatchedCursor in getattr(self.cursor_factory, "__mro__", ())
        with or_give_up():
            is_recent = _spares.is_recent(session.opened_at, MAX_AGE)
            if is_watched and is_recent and not self.lock.locked() and session.start_reset():
                _spares.put(session, session.key, seconds=MAX_IDLE)
                return
        session.close()


class _OfThread(local):
    reuses_sessions = has_tested = False


_of_thread = _OfThread()
_spares = Spares[Session]("mqlite-spares")


def _after_fork() -> None:
    _spares.forget()
    _of_thread.reuses_sessions = False


system.register_at_fork(before=_spares.before_fork, after_in_child=_after_fork)

_databases: dict[tuple[bytes, ...], tuple[float, bool]] = {}
"""For each address, the time until which the answer of CAN_RESET is valid, and that answer."""

_open_connection = DatabaseWrapper.get_new_connection


@contextmanager
def reusing_sessions() -> Iterator[None]:
    """Reuse the sessions that this thread opens inside the block, and close all spares after it."""
    _install()
    _of_thread.reuses_sessions = True
    try:
        yield
    finally:
        _of_thread.reuses_sessions = False
        _spares.close()


@cache
def _install() -> None:
    """Replace Django's own method, so that engines such as PostGIS still add their part to it."""
    DatabaseWrapper.get_new_connection = _get_new_connection  # type: ignore[method-assign, assignment]


def _get_new_connection(wrapper: Any, conn_params: dict[str, Any]) -> Any:
    settings = wrapper.settings_dict
    if settings["OPTIONS"].get("pool"):
        return _open_connection(wrapper, conn_params)
    may_reuse = _of_thread.reuses_sessions and settings["CONN_MAX_AGE"] == 0 and not has_failed()
    key = dict(conn_params), settings["OPTIONS"].get("isolation_level")
    with or_give_up():
        if may_reuse and (session := _take(key)):
            wrapper.isolation_level = session.isolation_level
            return Connection(session)
    if _of_thread.reuses_sessions or current_message.get() is not None:
        _spares.close(count=1)  # so that spares never raise the handlers' peak number of sessions
    opened_at = time.monotonic()
    driver = _open_connection(wrapper, conn_params)
    if not (may_reuse and _can_copy(driver)):
        return driver
    with or_give_up():
        if _can_reset(driver):
            return _tested(Connection(Session(wrapper, driver, key=key, opened_at=opened_at)))
        if driver.pgconn.transaction_status == pq.TransactionStatus.IDLE:
            return driver
    driver.close()  # also if the check got no answer, as from a pooler without a free session
    return _open_connection(wrapper, conn_params)


def _take(key: object) -> Session | None:
    """Return the oldest spare with this key, unless its reset has failed."""
    if (session := _spares.take(key)) is None:
        return None
    is_ready = False
    try:
        is_ready = session.finish_reset()
    finally:
        if not is_ready:
            session.close()
    return session if is_ready else None


def _tested(connection: Connection) -> Connection:
    """Query once in each thread, so that an incomplete copy fails here and not in a task."""
    if not _of_thread.has_tested:
        connection.execute("SELECT 1").fetchall()
        connection.rollback()
        _of_thread.has_tested = True
    return connection


def _can_copy(driver: Any) -> bool:
    """Return False for the proxy of a tracer, and for cursors that cannot be subclassed."""
    return type(driver) is psycopg.Connection and isinstance(driver.cursor_factory, type)


def _can_reset(driver: Any) -> bool:
    """Return whether a reset makes a session of this database as good as a new one."""
    pgconn = driver.pgconn
    address = pgconn.host, pgconn.port, pgconn.db
    valid_until, can_reset = _databases.get(address, (-math.inf, True))
    if time.monotonic() >= valid_until:
        could_reset, can_reset = can_reset, False
        with suppress(psycopg.Error):
            arguments = [b"%d" % pgconn.backend_pid, CUSTOM_SETTING.encode()]
            pgconn.send_query_params(CAN_RESET, arguments)
            answer = [result.get_value(0, 0) for result in _results(driver)]
            can_reset = answer == [b"t"]
            if could_reset and answer == [b"f"]:
                logger.info(NOT_REUSED, driver.info.dbname)
        _databases[address] = time.monotonic() + MAX_AGE, can_reset
    return can_reset


def _results(driver: Any) -> list[Any]:
    """Return the results of the statements that were sent, or none if one fails or is late."""
    pgconn = driver.pgconn
    results: list[Any] = []
    while True:
        while pgconn.is_busy():
            pgconn.consume_input()
            if pgconn.is_busy() and not is_readable(driver, ANSWER_TIMEOUT):
                return []
        if (result := pgconn.get_result()) is None:
            return results
        if result.status not in _SUCCESS:
            return []
        results.append(result)
