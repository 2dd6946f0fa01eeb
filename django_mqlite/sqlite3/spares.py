"""Pass a connection from one request to the next, although CONN_MAX_AGE is 0.

A new connection parses the schema, and may create the WAL and later checkpoint it, which takes
longer than a small view. Nothing is reset: a connection becomes a *spare* only if its request has
done nothing but read and write rows. An idle process has no spares, so its file is complete.
"""

import signal
import sys
import threading
from collections.abc import Callable
from contextlib import closing, suppress
from functools import cache, wraps
from pathlib import Path
from typing import Any

from asgiref.sync import async_to_sync
from django.core.signals import request_started
from django.db import connections

from ..utils.platforms import system
from ..utils.server_signals import call_on_stop_signal
from ..utils.spares import Spares
from .checkpoints import checkpoint_file, pragma
from .driver import Database, PlainConnection
from .open_files import identity
from .paths import is_replicated

MAX_IDLE = 1.0
"""Seconds that a spare waits for a request."""

MAX_AGE = 10.0
"""Seconds in which a connection is reused. The results of ANALYZE reach only new connections."""

MAX_SPARES = 32
"""A project with a file for each tenant would otherwise run out of descriptors."""

KEEP_REUSE = frozenset(
    {"backup", "commit", "cursor", "execute", "executemany", "getconfig", "getlimit", "rollback"}
)
"""Any other method of the driver, such as `create_function()`, may change the connection."""


class ReusableConnection(PlainConnection):  # type: ignore[misc]
    """A connection that notes the calls of the driver's methods."""

    is_reusable = False


def _ending_reuse(method: Callable[..., Any]) -> Callable[..., Any]:
    def call(connection: ReusableConnection, *arguments: Any, **options: Any) -> Any:
        connection.is_reusable = False
        return method(connection, *arguments, **options)

    return call


for _name in vars(Database.Connection).keys() - KEEP_REUSE:
    if _name[0] != "_" and callable(_method := getattr(PlainConnection, _name)):
        setattr(ReusableConnection, _name, _ending_reuse(_method))


class Spare:
    """A connection, with its state when it was new. Only equal keys can share a connection."""

    def __init__(self, connection: Any, *, key: object, opened_at: float) -> None:
        self.connection, self._key, self._opened_at = connection, key, opened_at
        cursor = connection.plain_cursor()
        connection.is_reusable = (
            connection.files.is_wal  # only then are its files watched
            and len(cursor.execute("PRAGMA database_list").fetchall()) == 1
            and pragma(cursor, "main.locking_mode") == ("normal",)
        )
        self._attributes = self._read_attributes()
        self._schema = connection.is_reusable and pragma(cursor, "schema_version")

    def _read_attributes(self) -> list[object]:
        names = ("autocommit", "row_factory", "text_factory", "timeout")
        return [len(vars(self.connection)), *(getattr(self.connection, n, None) for n in names)]

    def keep(self) -> bool:
        """Close the cursors and keep the connection; return False if it cannot be reused."""
        connection = self.connection
        if not (
            connection.is_reusable
            and not connection.in_transaction
            and self._read_attributes() == self._attributes
            and _spares.is_recent(self._opened_at, MAX_AGE)
            and _can_close_in_time()
        ):
            return False
        for cursor in list(connection.cursors):
            cursor.close()
        _spares.put(self, self._key, seconds=MAX_IDLE)
        if _is_exiting:  # only now, because the exit may begin in another thread at any time
            close_spares()
        return True

    def is_current(self, path: Path | None) -> bool:
        """Return whether a new connection would see the same files and tables."""
        files = self.connection.files
        with suppress(Database.Error):
            if files.are_usable() and identity(path) in files:  # the path may be a symbolic link
                return pragma(self.connection.plain_cursor(), "schema_version") == self._schema
        return False

    def close(self) -> None:
        """Make a checkpoint, and close. If two processes close at once, SQLite makes none."""
        connection, files = self.connection, self.connection.files
        with suppress(Database.Error, OSError), closing(connection):
            cursor = connection.plain_cursor()
            is_wanted = pragma(cursor, "wal_autocheckpoint")[0] and not is_replicated(files.path)
            if is_wanted and files.are_usable():
                checkpoint_file(cursor, files.path)


_spares = Spares[Spare]("mqlite-spares", limit=MAX_SPARES)
system.register_at_fork(before=_spares.before_fork, after_in_child=_spares.forget)

_is_exiting = False


def take_spare(key: object, path: Path | None) -> Spare | None:
    """Return the newest spare with this key, so that surplus ones expire."""
    spare = _spares.take(key, newest=True)
    if spare is None or spare.is_current(path):
        return spare
    spare.close()
    close_spares()
    return None


def close_spares() -> None:
    """Close all spares of this process."""
    _spares.close()


def has_spare_in(directory: Any) -> bool:
    """Return whether the file of a spare is in this directory, which may be a descriptor."""
    return any(identity(s.connection.files.path.parent) == identity(directory) for s in _spares)


def _can_close_in_time() -> bool:
    has_threads = getattr(sys.modules.get("uwsgi"), "has_threads", True)  # off before uWSGI 2.0.27
    return bool(has_threads) and _install_hooks()


@cache
def _install_hooks() -> bool:
    """Close the spares with `close_all()` and at the exit; return False if that has begun."""
    try:
        # Unlike atexit, this also runs in a child of multiprocessing; see tests/private_apis.
        threading._register_atexit(_at_exit)  # type: ignore[attr-defined]  # noqa: SLF001
    except RuntimeError:
        return False
    close_all = connections.close_all

    @wraps(close_all)
    def close_all_and_spares() -> None:
        close_all()  # does nothing in a thread that has not used a database
        close_spares()

    connections.close_all = close_all_and_spares  # type: ignore[method-assign]
    _exit_with_uvicorn()  # Channels' consumers leave spares without a request
    return True


def _at_exit() -> None:
    global _is_exiting
    _is_exiting = True
    close_spares()


def prepare_first_request(*, scope: object = None, **_: Any) -> None:
    """Notice a shutdown that begins before the first spare. A receiver of request_started."""
    request_started.disconnect(prepare_first_request)
    if scope is not None:
        _exit_with_uvicorn()


def _exit_with_uvicorn() -> None:
    """Treat uvicorn's stop signal as the exit.

    After its shutdown, uvicorn raises the signal again, which ends the process without cleanup.
    """

    async def in_main_thread() -> None:
        call_on_stop_signal(_at_exit)

    if "uvicorn" in sys.modules and callable(signal.getsignal(signal.SIGTERM)):
        with suppress(RuntimeError):  # this thread has a running loop, or no thread can start
            async_to_sync(in_main_thread)()
