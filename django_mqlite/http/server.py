"""The server of `runbroker`: uvicorn with the broker alone.

uvicorn does not document the attributes and methods of its protocols and of its server. Only this
module uses them, and tests/private_apis/test_http.py lists them.
"""

import asyncio
import math
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from socket import socket
from typing import Any

from django.core.exceptions import ImproperlyConfigured

from ..utils.extras import describe_extra
from ..utils.foreign_code import get_logger
from ..utils.platforms import system
from ..worker.shutdown import Shutdown
from .asgi import MqliteBroker

logger = get_logger("django_mqlite.http")

RESERVED = 64
"""The descriptors that connections must leave for the database and for imports."""

QUIET_SECONDS = 60

try:
    import uvicorn
    from uvicorn.protocols.http.auto import AutoHTTPProtocol
except ImportError as error:
    raise ImproperlyConfigured(f"The HTTP broker needs {describe_extra('http')}.") from error

try:
    import httptools
except ImportError:  # uvicorn then parses requests with h11
    httptools = None  # type: ignore[assignment]


SHUTDOWN_SECONDS = 25
"""The time for which a shutdown waits for running requests."""


class Descriptors:
    """The limit of connections, and warnings that are logged once a minute."""

    def __init__(self) -> None:
        self._max_connections = _max_connections()
        self._logged_at: dict[str, float] = {}

    def admits(self, connections: int) -> bool:
        """Return whether the server may have this many connections; log a warning if not."""
        if connections <= self._max_connections:
            return True
        if self._is_new("limit"):
            logger.warning(
                "new connections are closed while %d are open; raise the limit of open files",
                self._max_connections,
            )
        return False

    def log_loop_error(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """Log an error of the event loop, which repeats a failed accept() thousands of times."""
        if self._is_new(type(context.get("exception")).__name__):
            loop.default_exception_handler(context)

    def _is_new(self, kind: str) -> bool:
        now = time.monotonic()
        is_new = now - self._logged_at.get(kind, -math.inf) >= QUIET_SECONDS
        if is_new:
            self._logged_at[kind] = now
        return is_new


def _max_connections() -> float:
    limit = system.max_open_files()
    return limit if limit == math.inf else max(limit - RESERVED, limit // 2)


@dataclass(frozen=True, slots=True, kw_only=True)
class ConnectionLimits:
    """The limits of a connection, in seconds and bytes."""

    header_seconds: float = 10
    """The time in which a client has to send the headers of a request."""

    header_bytes: int = 1024 * 1024
    idle_seconds: int = 120
    """The time that a connection may stay without a request."""


class UpgradeIgnoringParser:
    """The parser of httptools, for a server that answers every request with HTTP/1.1.

    httptools skips the body of a request that offers another protocol, as Java's HttpClient does
    with `Upgrade: h2c`. Such a request is parsed again without that header. uvicorn's other parser,
    h11, reads the body, but lowers the throughput of the broker.
    """

    def __init__(self, protocol: Protocol) -> None:
        self._protocol = protocol
        self._parser = protocol.parser

    def __getattr__(self, name: str) -> Any:
        return getattr(self._parser, name)

    def feed_data(self, data: bytes) -> None:
        """Parse the data, and call the protocol for each part of a request."""
        while True:
            try:
                self._parser.feed_data(data)
                return
            except httptools.HttpParserUpgrade as upgrade:
                if not self._protocol.is_upgrade():  # CONNECT
                    raise
                data = self._head_without_upgrade() + data[upgrade.args[0] :]
            # After `Connection: close`, the old parser would ignore all further data.
            self._parser = httptools.HttpRequestParser(self._protocol)
            self._parser.set_dangerous_leniencies(lenient_data_after_close=True)  # as uvicorn does

    def _head_without_upgrade(self) -> bytes:
        method, version = self._parser.get_method(), self._parser.get_http_version().encode()
        lines = [b"%s %s HTTP/%s" % (method, self._protocol.url, version)]
        lines += [b"%s: %s" % pair for pair in self._protocol.headers if pair[0] != b"upgrade"]
        return b"\r\n".join([*lines, b"", b""])


class Protocol(AutoHTTPProtocol):  # type: ignore[misc, valid-type]
    """A connection that is closed if the headers of a request take too long, or are too large."""

    limits = ConnectionLimits()
    descriptors: Descriptors
    parser: Any
    _timer: asyncio.TimerHandle | None = None
    _header_bytes = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        parser = getattr(self, "parser", None)
        if httptools is not None and isinstance(parser, httptools.HttpRequestParser):
            self.parser = UpgradeIgnoringParser(self)
        self._start_timer()
        if not self.descriptors.admits(len(self.connections)):
            transport.close()

    def is_upgrade(self) -> bool:
        """Return whether httptools skips the body of this request because of an Upgrade header."""
        return self.parser.should_upgrade() and any(name == b"upgrade" for name, _ in self.headers)

    def _unsupported_upgrade_warning(self) -> None:
        """Ignore an offer of HTTP/2. With h11, uvicorn would advise a library for WebSockets."""

    def on_headers_complete(self) -> None:
        if not self.is_upgrade():
            super().on_headers_complete()

    def on_message_complete(self) -> None:
        if not self.is_upgrade():
            super().on_message_complete()

    def data_received(self, data: bytes) -> None:
        super().data_received(data)
        if self.cycle is None or self.cycle.response_complete:  # the headers are not complete
            self._header_bytes += len(data)
            if self._header_bytes > self.limits.header_bytes:
                self.transport.close()
            self._start_timer()
        else:
            self._header_bytes = 0
            self._stop_timer()

    def connection_lost(self, exc: Exception | None) -> None:
        self._stop_timer()
        super().connection_lost(exc)

    def _start_timer(self) -> None:
        if self._timer is None:
            self._timer = self.loop.call_later(self.limits.header_seconds, self.transport.close)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


class Server(uvicorn.Server):
    """Serve the broker until shutdown is requested."""

    def __init__(
        self,
        app: MqliteBroker,
        shutdown: Shutdown,
        *,
        host: str,
        port: int,
        limits: ConnectionLimits | None = None,
    ) -> None:
        limits = limits or ConnectionLimits()
        self._app = app
        self._descriptors = Descriptors()
        attributes = {"limits": limits, "descriptors": self._descriptors}
        self._address = f"http://{host}:{port}" if ":" not in host else f"http://[{host}]:{port}"
        config = uvicorn.Config(
            app,
            host=host,
            port=port,
            http=type("LimitedProtocol", (Protocol,), attributes),
            lifespan="off",
            ws="none",
            log_config=None,
            access_log=False,
            server_header=False,
            proxy_headers=False,  # the address of a client is not used
            timeout_keep_alive=limits.idle_seconds,
            timeout_graceful_shutdown=SHUTDOWN_SECONDS,
        )
        super().__init__(config)
        shutdown.on_request(self._stop)

    def run_until_shutdown(self) -> None:
        """Serve; return when every request has been answered."""
        try:
            # Windows' default loop stops listening if one client resets its connection early.
            with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
                runner.run(self.serve())
        finally:
            self._app.close()
        logger.info("the broker has stopped")

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Leave the signals to Shutdown."""
        yield

    async def startup(self, sockets: list[socket] | None = None) -> None:
        """Start to listen."""
        asyncio.get_running_loop().set_exception_handler(self._descriptors.log_loop_error)
        await super().startup(sockets)
        logger.info("the broker serves %s", self._address)

    def _stop(self) -> None:
        self._app.end_polls()
        self.should_exit = True
