"""HTTP requests to one database, and what each failure proves about the request.

The makers' driver, turso-serverless 0.1, cannot do this: it has no timeout, reports a refused
connection and a lost reply as the same error, and fails on text that contains U+2028.
"""

import os
import re
import ssl
import time
from dataclasses import dataclass
from typing import NamedTuple

from django.core.exceptions import ImproperlyConfigured

from ..timing import SystemClock
from ..utils.extras import describe_extra

try:
    import urllib3
except ImportError as error:
    raise ImproperlyConfigured(
        f"The engine 'django_mqlite.libsql' needs {describe_extra('libsql')}."
    ) from error

ADDRESS = re.compile(r"(libsql|https|http)://(([\w.-]+|\[[\da-fA-F:]+\])(?::(\d+))?(/[\w./~-]*)?)")
TOKEN = re.compile(r"[!-~]*")

CONNECT_TIMEOUT = 5.0

MAX_IDLE = 30.0
"""Seconds after which unused sockets are replaced, because a firewall may have dropped them."""

MAX_SOCKETS = 128


@dataclass
class RequestFailure(Exception):
    """A request without a result. `is_final`: repeating it would not help."""

    reason: str
    may_have_run: bool = False
    is_final: bool = False
    ends_stream: bool = False


class ServerResponse(NamedTuple):
    status: int
    body: bytes


def http_address(name: object) -> str | None:
    """Return the HTTP address for a NAME; None if it is invalid, or has credentials or a query."""
    if not (match := ADDRESS.fullmatch(str(name))) or int(match[4] or 0) > 65_535:
        return None
    return f"{'http' if match[1] == 'http' else 'https'}://{match[2].rstrip('/')}"


class LibsqlServer:
    """A database's address, token, sockets and clock, which the threads of a process share."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.clock = SystemClock()
        self.token = ""
        self._pool: urllib3.PoolManager | None = None
        self._pid, self._used_at = 0, 0.0

    def post(self, url: str, body: bytes, timeout: float) -> ServerResponse:
        """Send one request, without retries or redirects; raise RequestFailure without a reply.

        No traceback includes the frames of urllib3, where error trackers would find the token.
        """
        limits = urllib3.Timeout(connect=min(timeout, CONNECT_TIMEOUT), read=timeout)
        try:
            reply = self._sockets().urlopen(
                "POST", url, body=body, headers=self._headers(), timeout=limits, redirect=False
            )
        except urllib3.exceptions.HTTPError as error:
            failure = self._failure_of(error)
        except BaseException as error:  # noqa: BLE001 - raised by a signal handler
            raise error.with_traceback(None) from None
        else:
            return ServerResponse(
                reply.status, reply.data if reply.status == 200 else self._masked(reply.data)
            )
        raise failure

    def _headers(self) -> dict[str, str]:
        authorization = {"Authorization": f"Bearer {self.token}"} if self.token else {}
        return {"Content-Type": "application/json", **authorization}

    def _sockets(self) -> urllib3.PoolManager:
        before, self._used_at = self._used_at, time.monotonic()
        if self._pool is None or self._pid != os.getpid() or self._used_at - before > MAX_IDLE:
            self._pool = urllib3.PoolManager(maxsize=MAX_SOCKETS, retries=False)
            self._pid = os.getpid()
        return self._pool

    def _masked(self, text: bytes) -> bytes:
        return text.replace(self.token.encode(), b"[token]") if self.token else text

    def _failure_of(self, error: Exception) -> RequestFailure:
        cause = error.__cause__ or error
        reason = f"the connection failed ({self._masked(str(cause).encode()).decode()})"
        if any(isinstance(argument, ssl.SSLCertVerificationError) for argument in error.args):
            return RequestFailure(reason, is_final=True)
        is_unsent = isinstance(error, urllib3.exceptions.ConnectTimeoutError)  # or refused
        return RequestFailure(reason, may_have_run=not is_unsent)
