"""A copy of this process from which a supervisor's children are forked.

The children inherit what the program has set up, as those of Celery's prefork pool do. The copy is
made while no database connection is open, and never opens one. It runs the fork server of
multiprocessing, which would otherwise be a new interpreter.
"""

import os
import signal
import socket
import sys
from contextlib import suppress
from multiprocessing import forkserver
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NoReturn

import psutil
from django.core.cache import close_caches
from django.db import connections

from ...logs import flush_streams
from ..shutdown import ignore
from ..subprocesses import kill


class ForkServer:
    """The server of the start method "forkserver", until close()."""

    def __init__(self) -> None:
        _close_connections()
        flush_streams()
        self._directory = TemporaryDirectory(prefix="mqlite-")
        address = str(Path(self._directory.name, "forks"))
        reader, self._writer = os.pipe()
        key = os.urandom(32)
        with socket.create_server(address, family=socket.AF_UNIX) as listener:
            if (pid := os.fork()) == 0:
                os.close(self._writer)
                _serve(listener.detach(), reader, key)
        os.close(reader)
        self._process = psutil.Process(pid)
        _register(address, self._writer, pid, key)

    @property
    def is_alive(self) -> bool:
        with suppress(psutil.Error):
            return self._process.status() != psutil.STATUS_ZOMBIE
        return False

    def child(self, pid: int | None) -> list[psutil.Process]:
        """Return the process, unless it has already ended."""
        with suppress(psutil.Error):
            return [psutil.Process(pid)]
        return []

    def close(self) -> None:
        """End the server."""
        _register(None, None, None, None)
        os.close(self._writer)
        kill([self._process])
        self._process.wait()
        self._directory.cleanup()


def _register(
    address: str | None, alive_fd: int | None, pid: int | None, key: bytes | None
) -> None:
    server = vars(vars(forkserver)["_forkserver"])
    server.update(_forkserver_address=address, _forkserver_alive_fd=alive_fd, _forkserver_pid=pid)
    server.update(_forkserver_authkey=key)


def _close_connections() -> None:
    close_caches()
    for connection in connections.all():
        connection.close()
        if hasattr(connection, "close_pool"):
            connection.close_pool()


def _serve(listener: int, alive_fd: int, key: bytes) -> NoReturn:
    try:
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT, signal.SIGHUP):
            ignore(number)  # they may be sent to the whole group, and the supervisor handles them
        main = vars(sys.modules["__main__"])
        if main.get("__file__"):  # each child would run a script such as ./manage.py again
            main["__file__"] = os.path.normpath(main["__file__"])
        options: dict[str, Any] = {}
        if sys.version_info >= (3, 14):  # the server authenticates its client
            options["authkey_r"], writer = os.pipe()
            os.write(writer, key)
            os.close(writer)
        forkserver.main(listener, alive_fd, [], **options)
    finally:
        os._exit(0)
