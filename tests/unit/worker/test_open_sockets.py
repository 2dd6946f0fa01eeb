"""The search for connections changes none, and a fork closes nothing else."""

import logging.handlers
import os
import socket
import ssl
import sys
from contextlib import closing

import pytest

from django_mqlite.worker.processes.open_sockets import (
    addresses_of,
    disconnect,
    is_of_log_handler,
    open_connections,
)

pytestmark = pytest.mark.skipif(not hasattr(os, "fork"), reason="NOT TESTED: no fork()")


@pytest.fixture
def address():
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()


def connection_of(stream):
    (connection,) = [each for each in open_connections() if each.descriptor == stream.fileno()]
    return connection


def test_blocking_socket_stays_blocking_under_a_default_timeout(address):
    with socket.create_connection(address) as stream:
        socket.setdefaulttimeout(5)
        try:
            connection_of(stream)
        finally:
            socket.setdefaulttimeout(None)

        assert os.get_blocking(stream.fileno())


@pytest.mark.skipif(sys.platform != "linux", reason="NOT TESTED: no abstract addresses")
def test_both_ends_of_an_abstract_address_are_connections():
    name = f"mqlite-test-{os.getpid()}"
    with (
        socket.create_server(f"\0{name}", family=socket.AF_UNIX) as server,
        socket.socket(socket.AF_UNIX) as client,
    ):
        client.connect(f"\0{name}")

        with server.accept()[0] as accepted:
            assert addresses_of(map(connection_of, (client, accepted))) == f"@{name}"


def test_file_that_has_taken_the_descriptor_stays_open(address, tmp_path):
    with socket.create_connection(address) as stream, (tmp_path / "log").open("wb") as file:
        connection = connection_of(stream)
        os.dup2(file.fileno(), stream.fileno())

        disconnect([connection])

        os.write(stream.fileno(), b"line")
    assert (tmp_path / "log").read_bytes() == b"line"


def test_log_handler_can_be_shared_only_without_tls(address):
    with closing(logging.handlers.SocketHandler(*address)) as handler:
        handler.createSocket()
        assert is_of_log_handler(connection_of(handler.sock))

        handler.sock = ssl.create_default_context().wrap_socket(
            handler.sock, server_hostname="localhost", do_handshake_on_connect=False
        )

        assert not is_of_log_handler(connection_of(handler.sock))
