"""Popular clients connect again in a child of `celery worker`, where their connection is closed."""

import socket
from contextlib import closing

import pytest
import redis
import valkey
from fluent.sender import FluentSender

from django_mqlite.worker.processes.open_sockets import disconnect, open_connections
from tests.support.waiting import PATIENCE


@pytest.fixture
def server():
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(PATIENCE)
        yield server


def disconnect_from(server):
    address = "{}:{}".format(*server.getsockname())
    (connection,) = [each for each in open_connections() if each.address == address]
    disconnect([connection])
    server.accept()[0].close()


def received_by(server):
    with server.accept()[0] as stream:
        stream.settimeout(PATIENCE)
        return stream.recv(1_000)


@pytest.mark.parametrize("package", [redis, valkey])
def test_redis_connects_again(server, package, monkeypatch):
    def only_attach_parser(connection, *_, **__):
        connection._parser.on_connect(connection)

    for handshake in ("on_connect", "on_connect_check_health"):
        monkeypatch.setattr(package.Connection, handshake, only_attach_parser, raising=False)
    pool = package.ConnectionPool.from_url("redis://{}:{}?protocol=2".format(*server.getsockname()))
    pool.release(pool.get_connection(*(["PING"] if package is valkey else [])))

    disconnect_from(server)

    pool.get_connection(*(["PING"] if package is valkey else [])).send_command("PING")
    assert b"PING" in received_by(server)
    pool.disconnect()


def test_fluentd_loses_no_event(server):
    with closing(FluentSender("shop", *server.getsockname())) as events:
        assert events.emit("start", {})

        disconnect_from(server)

        events.emit("order", {})  # it fails, and stays in the buffer
        assert events.emit("payment", {})
        assert b"shop.order" in received_by(server)
