"""The answers of the broker, whatever serves it: paths, headers, errors."""

import logging
import os
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from django.conf import settings

from .. import __version__
from ..conf import get_settings
from ..routers import queue_alias
from ..utils.foreign_code import get_logger
from ..utils.formatting import printable
from . import wire
from .authentication import Key, Keyring, check_origin, configured_keyring
from .errors import Refusal, refusal_of
from .metrics import process_counts, render
from .openapi import document
from .rights import check_right
from .rpcs import MQLITE_METHODS, RPCS
from .rpcs.context import Context
from .rpcs.services import Rpc

logger = get_logger("django_mqlite.http")

MAX_ERROR_LENGTH = 2_000
"""The characters of an error's message and of a logged path, which may quote the request."""

JSON = "application/json"
METRICS = "text/plain; version=0.0.4; charset=utf-8"


class Reply(NamedTuple):
    """An answer to a request."""

    status: int
    body: bytes
    content_type: str = JSON
    is_quiet: bool = False
    """True for the empty answer to a long poll, which is logged only for debugging."""


type Headers = tuple[tuple[str, str], ...]

STATUS_HEADERS: dict[int, Headers] = {
    401: (("WWW-Authenticate", 'Bearer realm="mqlite"'),),
    405: (("Allow", "POST"),),
    415: (("Accept-Encoding", "identity"),),
}
"""The headers that RFC 9110 asks for in a response with this status."""

ALLOWED_HEADERS = "Authorization, Content-Type, traceparent, tracestate, baggage"


@dataclass(frozen=True, slots=True, kw_only=True)
class Broker:
    """The configuration of the broker, and its answers that need no request body."""

    using: str
    keyring: Keyring
    cors: str
    """The allowed origin; "" sends no cross-origin headers."""

    hosts: Sequence[str] = ()
    """The names besides localhost by which a broker without authentication may be addressed."""

    started_at: float = field(default_factory=time.monotonic)

    @classmethod
    def configured(
        cls,
        *,
        using: str | None = None,
        keyring: Keyring | None = None,
        hosts: Sequence[str] | None = None,
    ) -> Broker:
        """Return the broker of the environment and of the settings."""
        using = using or queue_alias()
        keyring = configured_keyring(using) if keyring is None else keyring
        process_counts.count_completions()
        return cls(
            using=using,
            keyring=keyring,
            cors=_allowed_origin(has_auth=not keyring.is_open),
            hosts=settings.ALLOWED_HOSTS if hosts is None else hosts,
        )

    def headers(self, method: str, reply: Reply) -> Headers:
        """Return the headers of a response, except its length."""
        headers = STATUS_HEADERS.get(reply.status, ()) + self._cross_origin_headers(method)
        return (*headers, ("Content-Type", reply.content_type)) if reply.content_type else headers

    def _cross_origin_headers(self, method: str) -> Headers:
        if not self.cors:
            return ()
        headers = [("Access-Control-Allow-Origin", self.cors)]
        if self.cors != "*":
            headers.append(("Vary", "Origin"))
        if method == "OPTIONS":
            headers += [
                ("Access-Control-Allow-Methods", "GET, POST, OPTIONS"),
                ("Access-Control-Allow-Headers", ALLOWED_HEADERS),
                ("Access-Control-Max-Age", "86400"),
            ]
        return tuple(headers)

    def open_reply(self, method: str, path: str) -> Reply | None:
        """Return the answer to a request that needs no authentication, None for any other."""
        if self.cors and method == "OPTIONS":  # a browser's preflight request
            return Reply(204, b"", "")
        if path == "/":
            return Reply(200, wire.encode(self._card()))
        if path == "/healthz":
            return Reply(200, b"ok", "text/plain; charset=utf-8")
        if path == "/openapi.json":
            return Reply(200, document())
        if path == "/ui" or path.startswith("/ui/"):
            return error_reply(_no_such_path(path))
        return None

    def check_origin(self, header: Callable[[str], str | None]) -> None:
        """Raise Refusal if no key is required, and a page of another site may be the sender."""
        if self.keyring.is_open:
            check_origin(header("host"), header("origin"), hosts=self.hosts, cors=self.cors)

    def metrics(self, key: Key) -> Reply:
        """Return the metrics; raise Refusal unless the key may monitor or manage every queue."""
        if not key.allows("manage"):
            check_right(key, "monitor")
        return Reply(200, render(self.using), METRICS)

    def rpc(self, method: str, path: str) -> Rpc:
        """Return the RPC at this path; raise Refusal for another path or method."""
        rpc = RPCS.get(path)
        if rpc is None:
            raise _no_such_path(path)
        if method != "POST":
            raise Refusal(405, "unimplemented", f"Send a POST request to {path}.")
        return rpc

    def context(self, key: Key, header: Callable[[str], str | None]) -> Context:
        """Return the context of a request by this key; `header` returns a header's value."""
        parent = header("traceparent")
        return Context(
            using=self.using,
            key=key,
            has_auth=not self.keyring.is_open,
            started_at=self.started_at,
            trace={"traceparent": parent, "tracestate": header("tracestate") or ""}
            if parent
            else {},
        )

    def _card(self) -> wire.DiscoveryCard:
        return wire.DiscoveryCard(
            name="mqlite",
            description="A durable message queue in the database of a Django project.",
            version=__version__,
            status="ok",
            auth="none" if self.keyring.is_open else "bearer",
            docs="https://github.com/mqlitehq/mqlite",
            endpoints=[path + name for path, names in MQLITE_METHODS.items() for name in names],
            health="/healthz",
            metrics="/metrics",
        )


def _allowed_origin(*, has_auth: bool) -> str:
    configured = os.environ.get("MQLITE_CORS")
    origin = get_settings().cors if configured is None else configured.strip()
    if not origin:
        return "*" if has_auth else ""
    return "" if origin.lower() == "off" else origin


def error_reply(error: Exception) -> Reply:
    """Return the answer for an exception."""
    refusal = refusal_of(error)
    body = wire.ErrorBody(code=refusal.code, message=refusal.message[:MAX_ERROR_LENGTH])
    return Reply(refusal.status, wire.encode(body))


def record_request(method: str, path: str, reply: Reply, seconds: float) -> None:
    """Count a request, and log it at a level that depends on its status."""
    if path in RPCS:
        process_counts.observe_rpc(path.removeprefix("/mqlite.v1.").removeprefix("/"), seconds)
    level = logging.INFO
    if reply.is_quiet:
        level = logging.DEBUG
    elif reply.status >= 500:
        level = logging.ERROR
    elif reply.status >= 400:
        level = logging.WARNING
    logger.log(
        level,
        "%s %s %d %.1f ms",
        printable(method),
        printable(path[:MAX_ERROR_LENGTH]),
        reply.status,
        seconds * 1000,
    )


def _no_such_path(path: str) -> Refusal:
    return Refusal(404, "not_found", f"no such path: {path}")
