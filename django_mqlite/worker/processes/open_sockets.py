"""The TCP and Unix connections that the project has opened at import, and that forks would inherit.

Processes that read from one connection get each other's replies, such as another task's file.
"""

import gc
import logging
import os
import socket
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

import psutil
from django.core.cache import caches

from ..subprocesses import UNREADABLE

STANDARD_STREAMS = (0, 1, 2)


class Connection(NamedTuple):
    descriptor: int
    status: os.stat_result
    address: str


def open_connections() -> list[Connection]:
    """Return the connections that remain without the caches. The caller closes databases first."""
    if not _connections():  # a full collection takes long
        return []
    for alias in caches:  # tasks get their own clients, and pylibmc's ignore close()
        with suppress(AttributeError):
            del caches[alias]
    gc.collect()  # such as a client that has fetched a secret for the settings
    return _connections()


def addresses_of(connections: Iterable[Connection]) -> str:
    """Return the addresses for a log."""
    return ", ".join(sorted({connection.address for connection in connections}))


def is_of_log_handler(connection: Connection) -> bool:
    """Return whether a log handler writes to it without TLS, so that processes can share it."""
    handlers = (reference() for reference in logging._handlerList[:])  # type: ignore[attr-defined]  # noqa: SLF001
    return any(
        type(value) is socket.socket and value.fileno() == connection.descriptor
        for handler in handlers
        if handler is not None
        for value in vars(handler).copy().values()
    )


def disconnect(connections: Iterable[Connection]) -> None:
    """Call this in a fork. To their clients, the connections then seem closed by the peer."""
    ended, peer = socket.socketpair()
    with ended:
        peer.close()
        for descriptor, status, _ in connections:
            # A thread or a fork hook may have closed it, and opened a file with the same number.
            if _refers_to(descriptor, status):
                os.dup2(ended.fileno(), descriptor, inheritable=False)


def _connections() -> list[Connection]:
    connections = []
    with suppress(*UNREADABLE):
        for entry in psutil.Process().net_connections("all"):
            with suppress(OSError):  # it is not connected, or a thread has closed it
                if entry.type != socket.SOCK_DGRAM and (address := _address_of(entry.fd)):
                    connections.append(Connection(entry.fd, os.fstat(entry.fd), address))
    return [
        connection
        for connection in connections  # journald's streams are sockets
        if not any(_refers_to(stream, connection.status) for stream in STANDARD_STREAMS)
    ]


def _address_of(descriptor: int) -> str:
    """Return the address of a connection, or "" for a socket pair, as an event loop has.

    psutil cannot tell these apart for Unix sockets.
    """
    is_blocking = os.get_blocking(descriptor)
    with socket.socket(fileno=os.dup(descriptor)) as copy:
        os.set_blocking(copy.fileno(), is_blocking)  # setdefaulttimeout() has changed it for both
        address = copy.getpeername() or copy.getsockname()
    if isinstance(address, tuple):
        return "{}:{}".format(*address)
    return os.fsdecode(address).replace("\0", "@")  # the usual notation of an abstract address


def _refers_to(descriptor: int, status: os.stat_result) -> bool:
    try:
        return os.path.samestat(os.fstat(descriptor), status)
    except OSError:
        return False
