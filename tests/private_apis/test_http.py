"""The private APIs that the broker, its client and DeferredReadsMiddleware use."""

import asyncio
import socket
from inspect import signature
from unittest.mock import Mock

import httptools
import pytest
import urllib3
import uvicorn
from django.db import connection, connections, transaction
from django.http.request import split_domain_port, validate_host
from django.test import RequestFactory
from django.test.utils import CaptureQueriesContext
from uvicorn.protocols.http.auto import AutoHTTPProtocol
from uvicorn.protocols.http.h11_impl import H11Protocol
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol
from uvicorn.server import ServerState

from tests.support.waiting import PATIENCE

REQUEST = b"GET /path?query HTTP/1.1\r\nHost: broker\r\n\r\n"


# middleware.py


def test_request_caches_its_body_in_underscore_body():
    request, other = (RequestFactory().generic("GET", "/", body) for body in (b"first", b"other"))
    assert not hasattr(request, "_body")

    other._body = request.body

    assert hasattr(request, "_body")
    assert other.body == b"first"


def test_view_has_its_aliases_in_non_atomic_requests():
    view = transaction.non_atomic_requests("other")(lambda request: None)

    assert view._non_atomic_requests == {"other"}


@pytest.mark.django_db(transaction=True)
def test_first_hook_in_run_on_commit_runs_first_and_survives_a_savepoint():
    calls = []

    with transaction.atomic():
        transaction.on_commit(lambda: calls.append("registered"))
        with transaction.atomic():
            connection.run_on_commit.insert(0, (set(), lambda: calls.append("inserted"), False))
            transaction.set_rollback(True)

    assert calls == ["inserted", "registered"]


@pytest.mark.sqlite_only("only SQLite has transaction modes")
@pytest.mark.django_db(transaction=True)
def test_transaction_mode_of_a_connection_decides_its_next_begin(monkeypatch):
    connection.ensure_connection()
    monkeypatch.setattr(connections["default"], "transaction_mode", "DEFERRED")

    with CaptureQueriesContext(connection) as queries, transaction.atomic():
        assert connection.in_atomic_block

    assert queries[0]["sql"] == "BEGIN DEFERRED"


# http/authentication.py


def test_split_domain_port_returns_the_domain_first():
    hosts = ("Example.org:80", "[::1]:80", "not valid")

    assert [split_domain_port(host)[0] for host in hosts] == ["example.org", "[::1]", ""]


def test_validate_host_matches_the_patterns_of_allowed_hosts():
    hosts = ("localhost", "shop.localhost", "example.org")

    assert [validate_host(host, [".localhost"]) for host in hosts] == [True, True, False]


# http/server.py


async def respond(scope, receive, send):
    await send({"type": "http.response.start", "status": 204, "headers": []})
    await send({"type": "http.response.body"})


def config():
    return uvicorn.Config(respond, port=0, lifespan="off", ws="none", log_config=None)


def connect(kind, state):
    transport = Mock(asyncio.Transport, get_extra_info=lambda *_, **__: None)
    transport.is_closing.return_value = False
    protocol = kind(config=config(), server_state=state, app_state={})
    protocol.connection_made(transport)
    return protocol, transport


@pytest.mark.parametrize("kind", [HttpToolsProtocol, H11Protocol])
def test_uvicorn_protocol_has_loop_transport_connections_and_cycle(kind):
    async def run():
        state = ServerState()
        protocol, transport = connect(kind, state)
        assert (protocol.loop, protocol.transport) == (asyncio.get_running_loop(), transport)
        assert protocol.connections == {protocol}

        protocol.data_received(REQUEST[:-2])
        assert protocol.cycle is None
        protocol.data_received(REQUEST[-2:])
        assert protocol.cycle.response_complete is False
        await asyncio.gather(*state.tasks)
        assert protocol.cycle.response_complete is True

    asyncio.run(run())


def test_uvicorn_protocol_has_a_method_that_warns_about_an_upgrade():
    assert list(signature(H11Protocol._unsupported_upgrade_warning).parameters) == ["self"]


def test_uvicorn_protocol_has_parser_url_headers_and_the_parser_callbacks():
    calls = []

    class Protocol(AutoHTTPProtocol):
        def on_headers_complete(self):
            calls.append((self.url, self.headers))

        def on_message_complete(self):
            calls.append("complete")

    async def run():
        protocol, _ = connect(Protocol, ServerState())
        assert isinstance(protocol.parser, httptools.HttpRequestParser)
        protocol.parser = Mock(wraps=protocol.parser)
        protocol.data_received(REQUEST)
        protocol.parser.feed_data.assert_called_once_with(REQUEST)

    asyncio.run(run())

    assert calls == [(b"/path?query", [(b"host", b"broker")]), "complete"]
    assert {"on_headers_complete", "on_message_complete"} <= set(dir(AutoHTTPProtocol))


def test_uvicorn_server_has_capture_signals_startup_and_should_exit():
    server = uvicorn.Server(config())
    assert server.should_exit is False
    assert list(signature(server.startup).parameters) == ["sockets"]
    server.capture_signals = Mock(wraps=server.capture_signals)
    server.startup = Mock(wraps=server.startup)

    server.should_exit = True
    asyncio.run(asyncio.wait_for(serve_and_close(server), PATIENCE))

    server.capture_signals.assert_called_once()
    server.startup.assert_called_once()


async def serve_and_close(server):
    await server.serve()
    for listener in server.servers:
        listener.close()


# client/transport.py


def test_urllib3_connects_through_pool_classes_by_scheme_and_connection_cls():
    class Connection(urllib3.connection.HTTPSConnection):
        def connect(self):
            raise LookupError("the connection of the test")

    class Pool(urllib3.HTTPSConnectionPool):
        ConnectionCls = Connection

    manager = urllib3.PoolManager(retries=False)
    manager.pool_classes_by_scheme = {"https": Pool}

    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"https://127.0.0.1:{listener.getsockname()[1]}/"
        with pytest.raises(LookupError, match="the connection of the test"):
            manager.request("GET", url, timeout=1)
