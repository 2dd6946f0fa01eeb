"""The TCP connections that the project has opened at import, and that forks would inherit.

Processes that read from one connection get each other's replies, such as another task's file.
"""

import gc
import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from socket import socket, socketpair
from typing import Any, NamedTuple

import psutil
from django.core.cache import caches

from ..subprocesses import UNREADABLE

RECONNECTING = (
    "http.client.HTTPConnection",  # urllib3, requests, boto3 and the agents that use them
    "redis.connection.Connection",
    "valkey.connection.Connection",
)
"""Clients that connect again when their socket is None."""

WRITE_ONLY = (
    "logging.Handler",
    "fluent.sender.FluentSender",
    "statsd.client.stream.TCPStatsClient",
)
"""Clients whose processes can share a socket, unless it has the state of a TLS session."""

STANDARD_STREAMS = 3


class OpenSockets(NamedTuple):
    unsafe: dict[int, str]
    """The peer of each connection that is unsafe in a fork, by its descriptor."""
    replaceable: list[tuple[object, str, socket]]
    """The sockets that a fork can drop, each with its client and the name of its attribute."""

    @property
    def shared(self) -> str:
        """The peers of the unsafe connections, for a log."""
        return ", ".join(sorted(set(self.unsafe.values())))

    def break_unsafe(self) -> None:
        """Call this in the fork. To their clients, the connections then seem closed by the peer."""
        ended, peer = socketpair()
        with ended:
            peer.close()
            for descriptor in self.unsafe:
                os.dup2(ended.fileno(), descriptor, inheritable=False)

    def drop_replaceable(self) -> None:
        """Call this in the fork, because a thread of its parent may be using the client."""
        for client, name, stream in self.replaceable:
            setattr(client, name, None)
            stream.close()


def open_sockets() -> OpenSockets:
    """Find the connections. The caller closes those to databases first."""
    if not _addresses():  # the search below takes long
        return OpenSockets({}, [])
    for alias in caches:  # tasks get their own clients, and pylibmc's ignore close()
        with suppress(AttributeError):
            del caches[alias]
    gc.collect()  # such as a client that has fetched a secret for the settings
    addresses, replaceable = _addresses(), list(_sockets_of(RECONNECTING))
    unencrypted = [stream for *_, stream in _sockets_of(WRITE_ONLY) if type(stream) is socket]
    for stream in (*unencrypted, *(stream for *_, stream in replaceable)):
        addresses.pop(stream.fileno(), None)
    return OpenSockets(addresses, replaceable)


def _addresses() -> dict[int, str]:
    """Return the peer of each connection, by its descriptor."""
    with suppress(*UNREADABLE):
        return {
            connection.fd: "{}:{}".format(*connection.raddr)
            for connection in psutil.Process().net_connections("tcp")
            if connection.status == psutil.CONN_ESTABLISHED and connection.fd >= STANDARD_STREAMS
        }
    return {}


def _sockets_of(paths: tuple[str, ...]) -> Iterator[tuple[object, str, Any]]:
    names = (path.rpartition(".") for path in paths)
    kinds = tuple(getattr(sys.modules.get(module), name, ()) for module, _, name in names)
    for client in gc.get_objects():
        if issubclass(type(client), kinds):  # isinstance() would evaluate Django's lazy objects
            for name, value in vars(client).copy().items():
                if issubclass(type(value), socket):
                    yield client, name, value
