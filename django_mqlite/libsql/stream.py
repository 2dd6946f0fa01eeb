"""A stream of the protocol Hrana 3, which is one SQLite connection on the server.

Each reply has a *baton*, which the next request must present. A lost reply therefore ends the
stream, and nobody can commit its transaction any more.
"""

import json
import os
import re
import time
from contextlib import suppress
from itertools import count
from typing import NamedTuple

from ..timing import machine_ms
from .server import LibsqlServer, RequestFailure, ServerResponse, http_address
from .values import Json, decode, decode_error

MAX_IDLE = 9.0
"""Seconds after which a stream counts as expired. The server keeps an idle one for ten."""

CLOSE_TIMEOUT = 2.0

IN_TRANSACTION = {"type": "not", "cond": {"type": "is_autocommit"}}
PROBE = {"stmt": {"sql": "SELECT 1"}, "condition": IN_TRANSACTION}
CLOCK = {"stmt": {"sql": "SELECT CAST(round((julianday('now') - 2440587.5) * 864e5) AS INTEGER)"}}

UNPARSED = re.compile(r"SQL string (could not be parsed|contains more|does not contain).*")
"""The server parses all statements of a request before it runs the first."""

_numbers = count(1)


class StreamReply(NamedTuple):
    """The results of the statements that have succeeded, and the error of the next one."""

    results: list[Json]
    error: Json | None
    left_out: int
    """The number of statements without a result, including the one that has failed."""
    is_in_transaction: bool


class Stream:
    """Send statements in batches. The first request opens the stream."""

    def __init__(self, server: LibsqlServer) -> None:
        self.number = next(_numbers)
        self.server_time = 0
        """The server's time at the end of the last batch, in epoch milliseconds."""
        self._server = server
        self._address = server.address
        self._baton: str | None = None
        self._pid = os.getpid()
        self._used_at = 0.0

    @property
    def is_open(self) -> bool:
        """False before the first reply, after a lost one, and in a forked process."""
        return self._baton is not None and self._pid == os.getpid()

    @property
    def is_fresh(self) -> bool:
        return self.is_open and time.monotonic() - self._used_at < MAX_IDLE

    def run(
        self, statements: list[Json], *, in_transaction: bool, as_cursor: bool, timeout: float
    ) -> StreamReply:
        """Run the statements until one fails.

        With `in_transaction`, the server skips them all if it has ended the transaction.
        Raises RequestFailure, or sqlite3.Error for invalid SQL.
        A pipeline's reply is limited to 10 MB. A cursor's is not, but its stream counts as idle
        from the start of the request.
        """
        steps = [
            {"stmt": statement, "condition": {"type": "ok", "step": index - 1}}
            for index, statement in enumerate(statements)
        ]
        steps[0] = {"stmt": statements[0]}
        if in_transaction:
            steps[0]["condition"] = IN_TRANSACTION
        send, sent_at = self._cursor if as_cursor else self._pipeline, machine_ms()
        try:
            (*results, clock, probe), errors = send([*steps, CLOCK, PROBE], timeout)
        except json.JSONDecodeError, UnicodeDecodeError, LookupError, TypeError:
            raise RequestFailure(
                "the reply is incomplete or not libSQL's", may_have_run=True
            ) from None
        if clock is not None:
            self.server_time = decode(clock["rows"][0][0])
            self._server.clock.adjust(self.server_time, sent_at=sent_at)
        error = next(filter(None, errors[: len(steps)]), None)
        succeeded = [result for result in results if result]
        return StreamReply(succeeded, error, len(steps) - len(succeeded), probe is not None)

    def close(self) -> None:
        """Roll back and free the server's connection. If that fails, the stream expires."""
        if self.is_open:
            with suppress(RequestFailure):
                self._post("pipeline", {"requests": [{"type": "close"}]}, CLOSE_TIMEOUT)
        self._baton = None

    def _pipeline(self, steps: list[Json], timeout: float) -> tuple[list[Json | None], list[Json]]:
        request = {"type": "batch", "batch": {"steps": steps}}
        document = json.loads(self._post("pipeline", {"requests": [request]}, timeout))
        self._used_at = time.monotonic()
        outcome = document["results"][0]
        self._take_baton(document)
        if outcome["type"] == "error":
            raise _error_of_batch(outcome["error"]["message"])
        result = outcome["response"]["result"]
        return [result["step_results"][index] for index in range(len(steps))], result["step_errors"]

    def _cursor(self, steps: list[Json], timeout: float) -> tuple[list[Json | None], list[Json]]:
        self._used_at = time.monotonic()
        lines = self._post("cursor", {"batch": {"steps": steps}}, timeout).splitlines()
        self._take_baton(json.loads(lines[0]))
        results: list[Json | None] = [None] * len(steps)
        errors: list[Json] = [{}] * len(steps)
        result: Json = {}
        for entry in map(json.loads, filter(None, lines[1:])):
            match entry["type"]:
                case "step_begin":
                    result = {**entry, "rows": []}
                case "row":
                    result["rows"].append(entry["row"])
                case "step_end":
                    results[result["step"]] = {**result, **entry}
                case "step_error":
                    errors[entry["step"]] = entry["error"]
                case "error":
                    raise _error_of_batch(entry["error"]["message"])
        if not (results[-2] or errors[-2]):  # CLOCK always runs
            raise RequestFailure("the reply is incomplete", may_have_run=True)
        return results, errors

    def _post(self, endpoint: str, request: Json, timeout: float) -> bytes:
        body = json.dumps({"baton": self._baton, **request}, ensure_ascii=False).encode()
        baton, self._baton = self._baton, None  # also if a signal interrupts the request
        try:
            response = self._server.post(f"{self._address}/v3/{endpoint}", body, timeout)
            if response.status != 200:
                raise _error_of_response(response, has_baton=baton is not None)
        except RequestFailure as failure:
            if not (failure.may_have_run or failure.ends_stream):
                self._baton = baton
            raise
        return response.body

    def _take_baton(self, document: Json) -> None:
        """Continue at the address that the server names, unless that would give up TLS."""
        self._baton = document["baton"]
        address = http_address(document.get("base_url"))
        if address and (address.startswith("https:") or self._address.startswith("http:")):
            self._address = address


def _error_of_batch(text: str) -> Exception:
    if unparsed := UNPARSED.search(text):
        return decode_error({"message": unparsed[0].removesuffix('`"}')})
    return RequestFailure(text, may_have_run=True)


def _error_of_response(response: ServerResponse, *, has_baton: bool) -> Exception:
    status, text = response.status, " ".join(response.body[:300].decode(errors="replace").split())
    reason = f"HTTP status {status} {text}".strip()
    # A proxy may have passed the request on before it failed, or may have sent it twice.
    if not 300 <= status < 499 or status == 408 or "already been used" in text:
        return _error_of_batch(reason)
    if status in (400, 404) and has_baton:
        reason = f"it was idle for 10 s, or the server has restarted ({reason})"
        return RequestFailure(reason, ends_stream=True)
    if status in (401, 403):
        reason += "; check the token in PASSWORD"
    return RequestFailure(reason, is_final=status != 429)
