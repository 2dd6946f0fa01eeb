"""The broker as an ASGI application, alone or in front of a project's own."""

import asyncio
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any

from django.db import Error

from ..verbs.inspection.waiting import await_task
from . import wire
from .access_keys import Key
from .broker import Broker, Headers, Reply, decoded, error_reply, readable, record_request, required
from .errors import invalid_argument
from .lifespan import Application, Receive, Scope, Send, lifespan
from .limits import LimitedBody, check_request_size
from .rpcs import RECEIVE
from .rpcs.context import Context
from .rpcs.receive import MessagesResponse, ReceiveRequest, wait_seconds
from .rpcs.services import Rpc
from .rpcs.tasks import TaskResult, is_unfinished, result_after_wait
from .threads import Threads

LARGE = 256 * 1024
"""Bytes of JSON that are converted in a thread, because they would hold up other requests."""


class ClientGone(Exception):
    """The client closed the connection before it was answered."""


class MqliteBroker:
    """The broker below `prefix`; requests for other paths go to `application`.

    Without an application, the broker answers every path. It does not use Django's request
    handling, so the project's middleware does not apply to it. A request must arrive within
    `read_timeout` seconds.
    """

    def __init__(
        self,
        application: Application | None = None,
        *,
        prefix: str = "",
        broker: Broker | None = None,
        read_timeout: float = 60.0,
    ) -> None:
        self.application = application
        self._read_timeout = read_timeout
        self._prefix = f"/{prefix.lstrip('/')}".rstrip("/")
        self._configured = broker
        self._threads: Threads | None = None
        self._closing = False

    @property
    def broker(self) -> Broker:
        """The configuration, which is read with the first request."""
        if self._configured is None:
            self._configured = Broker.configured()
        return self._configured

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            await lifespan(self, scope, receive, send)
            return
        path = self._path_of(scope)
        if path is None and self.application is not None:
            await self.application(scope, receive, send)
        elif scope["type"] == "http":
            await self._respond(scope, path or scope["path"], receive, send)

    def end_polls(self) -> None:
        """End all current and future waits for messages or results."""
        self._closing = True
        if self._threads is not None:
            self._threads.end_polls()

    def close(self) -> None:
        """End polls, finish what runs, and end the threads."""
        self.end_polls()
        if self._threads is not None:
            self._threads.close()
            self._threads = None

    def _path_of(self, scope: Scope) -> str | None:
        """Return the path below the prefix, None if the request is not for the broker."""
        path: str = scope.get("path", "")
        root_path: str = scope.get("root_path", "")
        if root_path and path.startswith(root_path + "/"):
            path = path[len(root_path) :]
        if not self._prefix:
            return path
        if path == self._prefix or path.startswith(self._prefix + "/"):
            return path[len(self._prefix) :] or "/"
        return None

    def _started(self) -> Threads:
        if self._threads is None or self._threads.loop is not asyncio.get_running_loop():
            self._threads = Threads(self.broker.using)
            if self._closing:
                self._threads.end_polls()
        return self._threads

    async def _respond(self, scope: Scope, path: str, receive: Receive, send: Send) -> None:
        started = time.perf_counter()
        method = scope["method"]
        try:
            reply = await self._reply(scope, method, path, receive)
        except ClientGone:
            return
        headers = list(_encoded_headers(self.broker.headers(method, reply)))
        if reply.status != 204:
            headers.append((b"content-length", b"%d" % len(reply.body)))
        await send({"type": "http.response.start", "status": reply.status, "headers": headers})
        await send({"type": "http.response.body", "body": reply.body})
        record_request(method, path, reply, time.perf_counter() - started)

    async def _reply(self, scope: Scope, method: str, path: str, receive: Receive) -> Reply:
        broker = self.broker
        if (reply := broker.open_reply(method, path)) is not None:
            return reply
        try:
            headers = dict(reversed(list(scope["headers"])))  # the first of equal names counts
            header = partial(_header, headers)
            broker.check_origin(header)
            authorization = headers.get(b"authorization", b"")
            key = await self._authenticate(authorization)
            if path == "/metrics":
                return await self._started().read(partial(broker.metrics, key))
            rpc = broker.rpc(method, path)
            body = readable(await self._read_body(headers, receive), header)
            request = await _decoded(rpc, body, key)
            context = broker.context(key, header)
            if rpc is RECEIVE:
                response = await self._receive(request, context, receive, authorization)
                return Reply(200, await _encoded(response), is_quiet=not response.messages)
            answer = await self._started().run(rpc, request, context)
            if is_unfinished(answer) and (seconds := wait_seconds(request.wait_time_ms)):
                answer = await self._await_result(answer, seconds, receive, authorization)
            return Reply(200, await _encoded(answer))
        except (ClientGone, asyncio.CancelledError):
            raise
        except Exception as error:  # noqa: BLE001 - every error is an answer
            return error_reply(error)

    async def _authenticate(self, authorization: bytes) -> Key:
        keyring = self.broker.keyring
        key = keyring.known_key(authorization)
        if key is None and authorization:
            key = await self._started().read(partial(keyring.stored_key, authorization))
        return required(key)

    async def _read_body(self, headers: Mapping[bytes, bytes], receive: Receive) -> bytes:
        """Return the request's body; raise Refusal if it is too large or takes too long."""
        announced = headers.get(b"content-length", b"")
        if b"expect" in headers and announced.isdigit():
            check_request_size(int(announced))
        body = LimitedBody()
        try:
            async with asyncio.timeout(self._read_timeout):
                has_more = True
                while has_more and body.accepts_more:
                    event = await receive()
                    if event["type"] == "http.disconnect":
                        raise ClientGone
                    body.add(event.get("body", b""))
                    has_more = event.get("more_body", False)
        except TimeoutError:
            raise invalid_argument(
                f"The request did not arrive within {self._read_timeout:g} seconds."
            ) from None
        return body.joined()

    async def _receive(
        self, request: ReceiveRequest, context: Context, receive: Receive, authorization: bytes
    ) -> MessagesResponse:
        """Claim messages; if there are none, wait until there are some, or for the given time."""
        threads = self._started()
        polls = threads.polls
        ends_at = time.monotonic() + wait_seconds(request.wait_time_ms)
        disconnect = asyncio.ensure_future(_disconnected(receive))
        claim = partial(_claim_if_connected, request, context, disconnect)
        try:
            while True:
                woken = threads.loop.create_future()
                with polls.waiting(request.queue, partial(_finish_from_thread, woken)) as waiter:
                    response: MessagesResponse = await threads.write(claim)
                    if response.messages or (left := ends_at - time.monotonic()) <= 0:
                        break
                    polls.watch()
                    await asyncio.wait(
                        (woken, disconnect), timeout=left, return_when=asyncio.FIRST_COMPLETED
                    )
                    if not waiter.woken:
                        break
                    await self._authenticate(authorization)  # the key may have been revoked
                    if disconnect.done() or not waiter.take_wake():
                        break
        finally:
            disconnect.cancel()
        if response.messages:
            polls.wake_after_success(request.queue)
        return response

    async def _await_result(
        self, known: TaskResult, seconds: float, receive: Receive, authorization: bytes
    ) -> TaskResult:
        """Wait until the task has finished or the time is up, and return its result.

        At shutdown or without a database, return the known result: the client needs its id.
        """
        read = asyncio.ensure_future(await_task(self.broker.using, known.id, seconds))
        disconnect = asyncio.ensure_future(_disconnected(receive))
        events = (read, disconnect, self._started().polls_ended)
        try:
            done, _ = await asyncio.wait(events, return_when=asyncio.FIRST_COMPLETED)
        finally:
            read.cancel()
            disconnect.cancel()
        if read not in done or isinstance(read.exception(), Error | TimeoutError):
            return known
        key = await self._authenticate(authorization)  # it may have been revoked
        return result_after_wait(read.result(), key)


def _claim_if_connected(
    request: ReceiveRequest, context: Context, disconnect: "asyncio.Future[None]"
) -> Any:
    """Claim, unless the client has disconnected while the request waited for the writer."""
    if disconnect.done():
        raise ClientGone
    return RECEIVE.call(request, context)


def _finish_from_thread(future: "asyncio.Future[None]") -> None:
    with suppress(RuntimeError):  # the loop is closed
        future.get_loop().call_soon_threadsafe(future.set_result, None)


def _header(headers: Mapping[bytes, bytes], name: str) -> str | None:
    value = headers.get(name.encode())
    return None if value is None else value.decode("latin-1")


async def _disconnected(receive: Receive) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass


async def _decoded(rpc: Rpc, body: bytes, key: Key) -> Any:
    if len(body) < LARGE:
        return decoded(rpc, body, key)
    return await asyncio.to_thread(decoded, rpc, body, key)


async def _encoded(response: wire.Response) -> bytes:
    messages = getattr(response, "messages", ())
    if not messages or sum(len(message.body) for message in messages) < LARGE:
        return wire.encode(response)
    return await asyncio.to_thread(wire.encode, response)


@lru_cache(maxsize=32)
def _encoded_headers(headers: Headers) -> Sequence[tuple[bytes, bytes]]:
    return [(name.lower().encode(), value.encode("latin-1")) for name, value in headers]
