"""The clients that open_sockets.py names keep the fork server."""

import logging.handlers
import socket
import ssl
from contextlib import closing

import pytest
import redis
import statsd
import valkey
from fluent.sender import FluentSender

from django_mqlite.worker.processes.open_sockets import open_sockets


@pytest.fixture
def address():
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()


@pytest.mark.parametrize("package", [redis, valkey])
def test_redis_connects_again_after_its_socket_is_dropped(address, package, monkeypatch):
    for handshake in ("on_connect", "on_connect_check_health"):
        monkeypatch.setattr(package.Connection, handshake, lambda *_, **__: None, raising=False)
    client = package.Connection(*address)
    client.connect()
    sockets = open_sockets()

    sockets.drop_replaceable()
    client.connect()

    assert sockets.shared == ""
    assert [stream.fileno() for *_, stream in sockets.replaceable] == [-1]
    assert [owner for owner, *_ in open_sockets().replaceable] == [client]
    client.disconnect()


def test_clients_that_only_write_can_be_shared(address):
    with (
        closing(statsd.TCPStatsClient(*address)) as metrics,
        closing(FluentSender("shop", *address)) as events,
    ):
        metrics.incr("starts")
        assert events.emit("start", {})

        assert open_sockets().shared == ""


def test_log_handler_with_tls_cannot_be_shared(address):
    with closing(logging.handlers.SocketHandler(*address)) as handler:
        handler.sock = ssl.create_default_context().wrap_socket(
            handler.makeSocket(), server_hostname="localhost", do_handshake_on_connect=False
        )

        assert open_sockets().shared == "{}:{}".format(*address)
