"""Requests to the broker: authentication, errors, and retries of requests that can be repeated.

The library urllib3 has a pool of connections that threads can share and verifies certificates. It
depends on no other package, and is tested with as many servers as any.
"""

import json
import random
import ssl
import time
from email.utils import parsedate_to_datetime
from typing import Any

from ..exceptions import Restorable
from ..utils.backoff import doubled
from ..utils.extras import describe_extra
from ..utils.tracing import current_trace

try:
    import urllib3
except ImportError as error:
    raise ImportError(f"django_mqlite.client needs {describe_extra('client')}.") from error

QUEUE_SERVICE = "/mqlite.v1.QueueService/"
ADMIN_SERVICE = "/mqlite.v1.AdminService/"
OWN_SERVICE = "/django_mqlite.v1.QueueService/"

FIRST_PAUSE, LONGEST_PAUSE = 0.1, 5.0
CONNECT_TIMEOUT, READ_TIMEOUT = 10.0, 30.0
"""Seconds; a long poll has its own time in addition."""

LONGEST_WAIT = 20.0
"""Seconds of one long poll; a longer wait takes several."""

TRY_LATER = frozenset({408, 429})
"""The statuses with which a proxy turns a request away before the broker sees it."""

NOT_SENT = (urllib3.exceptions.NewConnectionError, urllib3.exceptions.ConnectTimeoutError)


class BrokerError(Restorable):
    """The broker refused the request. `code` is stable, for example "not_found"."""

    def __init__(self, status: int, code: str, message: str) -> None:
        self.status = status
        self.code = code
        super().__init__(f"{message or 'The broker refused the request.'} ({code}, {status})")


class LeaseLost(BrokerError):
    """The lease has ended: another worker has the message, or will have it. Do not retry."""


class Unreachable(Restorable):
    """The broker did not answer in time. Repeating the call is safe."""


class OutcomeUnknown(Restorable):
    """The answer to a request that is not safe to repeat was lost: it may have been executed.

    Send messages with a `message_id` to a queue with a deduplication window, so that they can be
    sent again safely. After other calls, inspect the queue before you repeat them.
    """


class AttemptFailed(Exception):
    """A request got neither a result nor a refusal. Its cause is the error, if there was one."""

    def __init__(self, text: str, *, may_have_run: bool, retry_after: int = 0) -> None:
        self.may_have_run = may_have_run
        self.retry_after = retry_after
        super().__init__(text)


class TlsConnection(urllib3.connection.HTTPSConnection):
    """A connection whose failed handshake can be told from a failure after a request was sent."""

    def connect(self) -> None:
        try:
            super().connect()
        except ssl.SSLCertVerificationError as error:
            raise Unreachable(f"The broker's certificate was not accepted: {error}.") from error
        except OSError as error:
            text = f"the TLS handshake failed: {error}"
            raise urllib3.exceptions.NewConnectionError(self, text) from error


class TlsPool(urllib3.HTTPSConnectionPool):
    ConnectionCls = TlsConnection


class Transport:
    """A pool of connections to one broker. Threads may share it."""

    def __init__(self, url: str, key: str, *, retry_for: float, connections: int) -> None:
        self._url = url.rstrip("/")
        self._retry_for = retry_for
        self._headers = {"Content-Type": "application/json"}
        if key:
            self._headers["Authorization"] = f"Bearer {key}"
        self._pool = urllib3.PoolManager(maxsize=connections, block=False, retries=False)
        self._pool.pool_classes_by_scheme = {"http": urllib3.HTTPConnectionPool, "https": TlsPool}
        self._clock_ahead = 0.0

    def close(self) -> None:
        """Close the idle connections."""
        self._pool.clear()

    def now_ms(self) -> int:
        """Return the time of the broker's machine, to about a second."""
        return int((time.time() + self._clock_ahead) * 1000)

    def call(
        self,
        path: str,
        request: dict[str, Any],
        *,
        expect: str | None = "ok",
        repeat: bool = True,
        caller_may_repeat: bool = True,
        wait: float = 0,
    ) -> dict[str, Any]:
        """Call the procedure at this path and return its answer.

        An answer without the field `expect` is not the broker's; None expects an empty object.
        With `repeat`, a failed request is sent again for `retry_for` seconds; the procedure must be
        safe to repeat. Otherwise it is only repeated if it cannot have reached the broker. `wait`
        is the time of a long poll in seconds. `caller_may_repeat` is False if only this very
        request is safe to repeat, because it has a random key that the caller does not know.

        Raises BrokerError for a refusal, LeaseLost for a lost lease, Unreachable if the broker
        did not answer, and OutcomeUnknown if a request that is not repeated may have been executed.
        """
        body = json.dumps({name: value for name, value in request.items() if value}).encode()
        ends_at = time.monotonic() + self._retry_for
        retries, may_have_run = 0, False
        while True:
            try:
                return _answer(self._post(path, body, wait), expect)
            except AttemptFailed as failure:
                may_have_run |= failure.may_have_run
                left = ends_at - time.monotonic()
                pause = doubled(retries, first=FIRST_PAUSE, longest=LONGEST_PAUSE)
                if may_have_run and (not repeat or (pause > left and not caller_may_repeat)):
                    text = f"{path.rpartition('/')[2]} may or may not have been executed: {failure}"
                    raise OutcomeUnknown(text) from failure.__cause__
                seconds = max(pause * random.uniform(0.5, 1.0), failure.retry_after)
                if pause > left:
                    if isinstance(failure.__cause__, BrokerError):
                        raise failure.__cause__ from None
                    text = f"The broker at {self._url} cannot be reached: {failure}"
                    raise Unreachable(text) from failure.__cause__
            time.sleep(min(seconds, left))
            retries += 1

    def call_if_found(self, path: str, request: dict[str, Any]) -> bool:
        """Call a procedure; return False if what it names does not exist.

        The request is not repeated, because the second would not find what the first has removed.
        """
        try:
            self.call(path, request, repeat=False)
        except BrokerError as error:
            if error.code != "not_found" or str(error).startswith("no such path"):
                raise
            return False
        return True

    def _post(self, path: str, body: bytes, wait: float) -> urllib3.BaseHTTPResponse:
        timeout = urllib3.Timeout(connect=CONNECT_TIMEOUT, read=READ_TIMEOUT + wait)
        headers = {**self._headers, **current_trace()}
        sent_at = time.time()
        try:
            response = self._pool.request(
                "POST", self._url + path, body=body, headers=headers, timeout=timeout
            )
        except urllib3.exceptions.HTTPError as error:
            raise AttemptFailed(
                f"{error}.", may_have_run=not isinstance(error, NOT_SENT)
            ) from error
        self._read_clock(response.headers.get("Date"), sent_at)
        return response

    def _read_clock(self, date: str | None, sent_at: float) -> None:
        """Compare the clocks: deadlines are in the time of the broker's machine.

        The header is from some moment of the request; uvicorn takes its start, even in a long poll.
        It has whole seconds and is cached for one more, so it is up to 2 s behind.
        """
        try:
            stamp = parsedate_to_datetime(date or "").timestamp()
        except TypeError, ValueError:
            return
        least, most = stamp - time.time(), stamp + 2 - sent_at
        if self._clock_ahead < least - 0.5:
            self._clock_ahead = least + 1
        elif self._clock_ahead > most + 0.5:
            self._clock_ahead = most - 1


def _answer(response: urllib3.BaseHTTPResponse, expect: str | None) -> dict[str, Any]:
    """Return the result; raise BrokerError for a refusal, and AttemptFailed for anything else."""
    status, document = response.status, _document(response.data)
    if status == 200 and document is not None and (expect in document if expect else not document):
        return document
    error = _error_of(status, document or {})
    text = f"A response with status {status} is not an answer of the broker; check the proxy."
    if 300 <= status < 500 and status not in TRY_LATER:
        raise error or BrokerError(status, "unavailable", text)
    retry_after = response.headers.get("Retry-After", "")
    raise AttemptFailed(
        str(error or text),
        may_have_run=status not in TRY_LATER,
        retry_after=int(retry_after) if retry_after.isdecimal() else 0,
    ) from error


def _error_of(status: int, document: dict[str, Any]) -> BrokerError | None:
    """Return the error that the broker has sent; None for another document."""
    code = document.get("code")
    if status < 400 or not isinstance(code, str):
        return None
    kind = LeaseLost if code == "lock_lost" else BrokerError
    return kind(status, code, str(document.get("message", "")))


def _document(data: bytes) -> dict[str, Any] | None:
    """Return the JSON object, or None for another body, such as a proxy's page."""
    try:
        document = json.loads(data)
    except ValueError:
        return None
    return document if isinstance(document, dict) else None
