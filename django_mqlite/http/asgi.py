"""The broker as an ASGI application, alone or in front of a project's own."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping, MutableMapping
from contextlib import suppress
from functools import partial
from typing import Any, Protocol

from django.db import Error

from ..queue.waiting import await_task
from ..utils.server_signals import call_on_stop_signal
from .broker import Broker, record_request
from .dispatch import ClientGone, Dispatch
from .errors import invalid_argument
from .limits import LimitedBody, check_request_size
from .rpcs import RECEIVE
from .rpcs.context import Context
from .rpcs.receive import MessagesResponse, ReceiveRequest
from .rpcs.services import Rpc
from .rpcs.tasks import TaskResult, result_after_wait
from .threads import Threads

LARGE = 256 * 1024
"""Bytes of JSON that are converted in a thread, because they would delay other requests."""


type Scope = MutableMapping[str, Any]
type Receive = Callable[[], Awaitable[MutableMapping[str, Any]]]
type Send = Callable[[Mapping[str, Any]], Awaitable[None]]
type Application = Callable[[Scope, Receive, Send], Awaitable[None]]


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
        dispatch = _AsgiDispatch(self.broker, scope, receive, self._started, self._read_timeout)
        try:
            reply = await dispatch.reply(method, path)
        except ClientGone:
            return
        headers = [
            (name.lower().encode(), value.encode("latin-1"))
            for name, value in self.broker.headers(method, reply)
        ]
        if reply.status != 204:
            headers.append((b"content-length", b"%d" % len(reply.body)))
        await send({"type": "http.response.start", "status": reply.status, "headers": headers})
        await send({"type": "http.response.body", "body": reply.body})
        record_request(method, path, reply, time.perf_counter() - started)


class _AsgiDispatch(Dispatch):
    """A request whose queries and large conversions run in threads, not in the event loop."""

    def __init__(
        self,
        broker: Broker,
        scope: Scope,
        receive: Receive,
        threads: Callable[[], Threads],
        read_timeout: float,
    ) -> None:
        self._headers = dict(reversed(list(scope["headers"])))  # the first of equal names counts
        super().__init__(broker, partial(_header, self._headers))
        self._receive = receive
        self._threads = threads
        self._read_timeout = read_timeout

    async def read[T](self, call: Callable[[], T]) -> T:
        return await self._threads().read(call)

    async def convert[T](self, size: int, function: Callable[..., T], *args: Any) -> T:
        return function(*args) if size < LARGE else await asyncio.to_thread(function, *args)

    async def run(self, rpc: Rpc, request: Any, context: Context) -> Any:
        return await self._threads().run(rpc, request, context)

    async def read_body(self) -> bytes:
        announced = self._headers.get(b"content-length", b"")
        if b"expect" in self._headers and announced.isdigit():
            check_request_size(int(announced))
        body = LimitedBody()
        try:
            async with asyncio.timeout(self._read_timeout):
                has_more = True
                while has_more and body.accepts_more:
                    event = await self._receive()
                    if event["type"] == "http.disconnect":
                        raise ClientGone
                    body.add(event.get("body", b""))
                    has_more = event.get("more_body", False)
        except TimeoutError:
            raise invalid_argument(
                f"The request did not arrive within {self._read_timeout:g} seconds."
            ) from None
        return body.joined()

    async def claim_or_wait(self, request: ReceiveRequest, context: Context) -> MessagesResponse:
        threads = self._threads()
        polls = threads.polls
        ends_at = time.monotonic() + self.wait_seconds(request.wait_time_ms)
        disconnect = asyncio.ensure_future(_disconnected(self._receive))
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
                    await self.authenticate()  # the key may have been revoked
                    if disconnect.done() or not waiter.take_wake():
                        break
        finally:
            disconnect.cancel()
        if response.messages:
            polls.wake_after_success(request.queue)
        return response

    async def wait_for_result(self, known: TaskResult, seconds: float) -> TaskResult:
        read = asyncio.ensure_future(await_task(self.broker.using, known.id, seconds))
        disconnect = asyncio.ensure_future(_disconnected(self._receive))
        events = (read, disconnect, self._threads().polls_ended)
        try:
            done, _ = await asyncio.wait(events, return_when=asyncio.FIRST_COMPLETED)
        finally:
            read.cancel()
            disconnect.cancel()
        if read not in done or isinstance(read.exception(), Error | TimeoutError):
            return known
        key = await self.authenticate()  # it may have been revoked
        return result_after_wait(read.result(), key)


def _claim_if_connected(
    request: ReceiveRequest, context: Context, disconnect: asyncio.Future[None]
) -> Any:
    """Claim, unless the client has disconnected while the request waited for the writer."""
    if disconnect.done():
        raise ClientGone
    return RECEIVE.call(request, context)


def _finish_from_thread(future: asyncio.Future[None]) -> None:
    with suppress(RuntimeError):  # the loop is closed
        future.get_loop().call_soon_threadsafe(future.set_result, None)


def _header(headers: Mapping[bytes, bytes], name: str) -> str | None:
    value = headers.get(name.encode())
    return None if value is None else value.decode("latin-1")


async def _disconnected(receive: Receive) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass


class Served(Protocol):
    """The broker, in front of the project's application if there is one."""

    application: Application | None

    def end_polls(self) -> None: ...

    def close(self) -> None: ...


async def lifespan(app: Served, scope: Scope, receive: Receive, send: Send) -> None:
    """Handle the start and the end of the server, with the application if it does so, too."""
    answered = False

    async def observed() -> MutableMapping[str, Any]:
        event = await receive()
        if event["type"] == "lifespan.startup":
            call_on_stop_signal(app.end_polls)  # the server waits for its requests before it stops
        else:
            app.close()
        return event

    async def answer(event: Mapping[str, Any]) -> None:
        nonlocal answered
        answered = True
        await send(event)

    if app.application is not None:
        try:
            await app.application(scope, observed, answer)
            return
        except Exception:
            if answered:
                raise
    # Django's application refuses lifespan events before it reads one.
    while (event := await observed())["type"] == "lifespan.startup":
        await send({"type": "lifespan.startup.complete"})
    await send({"type": f"{event['type']}.complete"})
