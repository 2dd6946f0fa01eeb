"""The broker as an ASGI application, alone or in front of a project's own."""

import asyncio
import signal
import time
from collections.abc import Awaitable, Callable, Mapping, MutableMapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import lru_cache, partial
from threading import current_thread, main_thread
from types import FrameType
from typing import Any

from django.db import OperationalError, connections

from ..transactions import is_lock_timeout, service_connection
from . import wire
from .broker import (
    MAX_REQUEST_BYTES,
    Broker,
    Headers,
    Reply,
    decoded,
    error_reply,
    readable,
    record_request,
    required,
    too_large,
)
from .errors import invalid_argument
from .keys import Key
from .limits import BULK, count_items
from .metrics import process_counts
from .polls import Polls
from .rpcs import RECEIVE
from .rpcs.context import Context
from .rpcs.receive import MessagesResponse, ReceiveRequest, wait_seconds
from .rpcs.send import Postponed, can_send_together, send_together
from .rpcs.services import Rpc
from .writer import Job, Merge, Writer

Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[MutableMapping[str, Any]]]
Send = Callable[[Mapping[str, Any]], Awaitable[None]]
Application = Callable[[Scope, Receive, Send], Awaitable[None]]

READERS = 4
LARGE = 256 * 1024
"""Bytes of JSON that are converted in a thread, because they would hold up other requests."""


class ClientGone(Exception):
    """The client closed the connection before it was answered."""


class Runtime:
    """The threads of the broker for one event loop."""

    def __init__(self, using: str) -> None:
        self.loop = asyncio.get_running_loop()
        self.polls = Polls(using)
        self._using = using
        self._writer = Writer(using, self._deliver)
        self._readers = ThreadPoolExecutor(READERS, thread_name_prefix="mqlite-http-reader")
        self._slow = ThreadPoolExecutor(READERS, thread_name_prefix="mqlite-http-slow")
        self._filters = ThreadPoolExecutor(READERS, thread_name_prefix="mqlite-http-filter")
        self._waiters = ThreadPoolExecutor(READERS, thread_name_prefix="mqlite-http-waiter")

    async def write(
        self, call: Callable[[], Any], merge: Merge | None = None, item: Any = None
    ) -> Any:
        """Run a short write, which may share its commit with others."""
        job = Job(call, self.loop.create_future(), merge, item)
        self._writer.submit(job)
        try:
            return await job.future
        except asyncio.CancelledError:
            job.canceled = True
            raise
        except OperationalError as error:
            if not is_lock_timeout(error):
                raise
        return await self.loop.run_in_executor(self._waiters, self._write_alone, call)

    def _write_alone(self, call: Callable[[], Any]) -> Any:
        """Repeat a write that has to wait for another transaction, without delaying the writer."""
        with service_connection(self._using):
            return _closing(self._using, call)

    async def read(self, call: Callable[[], Any]) -> Any:
        """Run a read on a connection of its own."""
        return await self.loop.run_in_executor(self._readers, partial(_closing, self._using, call))

    async def slow(self, call: Callable[[], Any]) -> Any:
        """Run work that may take long on a connection of its own, without delaying reads."""
        return await self.loop.run_in_executor(self._slow, partial(_closing, self._using, call))

    async def evaluate(self, filters: Callable[[], None]) -> None:
        """Evaluate filters, without delaying requests that have none."""
        await self.loop.run_in_executor(self._filters, filters)

    def close(self) -> None:
        """End polls, finish what was submitted, and end the threads."""
        self.polls.close()
        self._writer.close()
        self._slow.shutdown()
        self._filters.shutdown()
        self._waiters.shutdown()
        write_counts = partial(process_counts.completions.write, self._using)
        self._readers.submit(_closing, self._using, write_counts)
        self._readers.shutdown()

    def _deliver(self, jobs: Sequence[Job]) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self.loop.call_soon_threadsafe(_resolve, jobs)


def _resolve(jobs: Sequence[Job]) -> None:
    for job in jobs:
        if job.future.done():
            continue
        if job.error is None:
            job.future.set_result(job.result)
        else:
            job.future.set_exception(job.error)


def _closing(using: str, call: Callable[[], Any]) -> Any:
    try:
        return call()
    finally:
        connections[using].queries_log.clear()  # with DEBUG, Django keeps 9,000 queries
        connections[using].close()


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
        self._application = application
        self._read_timeout = read_timeout
        self._prefix = f"/{prefix.lstrip('/')}".rstrip("/")
        self._configured = broker
        self._runtime: Runtime | None = None
        self._closing = False

    @property
    def broker(self) -> Broker:
        """The configuration, which is read with the first request."""
        if self._configured is None:
            self._configured = Broker.configured()
        return self._configured

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            await self._lifespan(scope, receive, send)
            return
        path = self._path_of(scope)
        if path is None and self._application is not None:
            await self._application(scope, receive, send)
        elif scope["type"] == "http":
            await self._respond(scope, path or scope["path"], receive, send)

    def end_polls(self) -> None:
        """End the requests that wait for messages with an empty answer, also later ones."""
        self._closing = True
        if self._runtime is not None:
            self._runtime.polls.close()

    def close(self) -> None:
        """End polls, finish what runs, and end the threads."""
        self.end_polls()
        if self._runtime is not None:
            self._runtime.close()
            self._runtime = None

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

    def _started(self) -> Runtime:
        if self._runtime is None or self._runtime.loop is not asyncio.get_running_loop():
            self._runtime = Runtime(self.broker.using)
            if self._closing:
                self._runtime.polls.close()
        return self._runtime

    async def _respond(self, scope: Scope, path: str, receive: Receive, send: Send) -> None:
        started = time.perf_counter()
        method = scope["method"]
        try:
            reply, is_quiet = await self._reply(scope, method, path, receive)
        except ClientGone:
            return
        await send(
            {
                "type": "http.response.start",
                "status": reply.status,
                "headers": self._headers(method, reply),
            }
        )
        await send({"type": "http.response.body", "body": reply.body})
        record_request(method, path, reply.status, time.perf_counter() - started, is_quiet=is_quiet)

    def _headers(self, method: str, reply: Reply) -> list[tuple[bytes, bytes]]:
        headers = list(
            _encoded_headers(self.broker.headers(method, reply.status), reply.content_type)
        )
        if reply.status != 204:
            headers.append((b"content-length", b"%d" % len(reply.body)))
        return headers

    async def _reply(
        self, scope: Scope, method: str, path: str, receive: Receive
    ) -> tuple[Reply, bool]:
        """Return the answer, and whether it is one of many empty ones."""
        broker = self.broker
        reply = broker.preflight(method) or broker.open_reply(path)
        if reply is not None:
            return reply, False
        try:
            headers = dict(reversed(list(scope["headers"])))  # the first of equal names counts
            broker.check_origin(partial(_header, headers))
            authorization = headers.get(b"authorization", b"")
            key = await self._authenticate(authorization)
            if path == "/metrics":
                return await self._started().read(partial(broker.metrics, key)), False
            rpc = broker.rpc(method, path)
            body = readable(await self._read_body(headers, receive), partial(_header, headers))
            request = await self._decoded(rpc, body, key)
            context = broker.context(key, partial(_header, headers))
            if rpc is RECEIVE:
                response = await self._receive(request, context, receive, authorization)
                return await _encoded(response), not response.messages
            return await _encoded(await self._run(rpc, request, context)), False
        except (ClientGone, asyncio.CancelledError):
            raise
        except Exception as error:  # noqa: BLE001 - every error is an answer
            return error_reply(error), False

    async def _authenticate(self, authorization: bytes) -> Key:
        keyring = self.broker.keyring
        key = keyring.known_key(authorization)
        if key is None and authorization:
            key = await self._started().read(partial(keyring.stored_key, authorization))
        return required(key)

    async def _read_body(self, headers: Mapping[bytes, bytes], receive: Receive) -> bytes:
        """Return the request's body; raise Refusal if it is too large or takes too long.

        The rest of a body that is too large is read and dropped, within limits, because a client
        that is still sending would not see the answer.
        """
        announced = headers.get(b"content-length", b"")
        if b"expect" in headers and announced.isdigit() and int(announced) > MAX_REQUEST_BYTES:
            raise too_large()
        chunks: list[bytes] = []
        size = 0
        try:
            async with asyncio.timeout(self._read_timeout):
                has_more = True
                while has_more and size <= 2 * MAX_REQUEST_BYTES:
                    event = await receive()
                    if event["type"] == "http.disconnect":
                        raise ClientGone
                    chunk = event.get("body", b"")
                    size += len(chunk)
                    if size <= MAX_REQUEST_BYTES:
                        chunks.append(chunk)
                    has_more = event.get("more_body", False)
        except TimeoutError:
            raise invalid_argument(
                f"The request did not arrive within {self._read_timeout:g} seconds."
            ) from None
        if size > MAX_REQUEST_BYTES:
            raise too_large()
        return b"".join(chunks)

    async def _decoded(self, rpc: Rpc, body: bytes, key: Key) -> Any:
        if len(body) < LARGE:
            return decoded(rpc, body, key)
        return await asyncio.to_thread(decoded, rpc, body, key)

    async def _run(self, rpc: Rpc, request: Any, context: Context) -> Any:
        runtime = self._started()
        call = partial(rpc.call, request, context)
        if rpc.lane == "read":
            return await runtime.read(call)
        if rpc.lane == "slow" or count_items(request) > BULK:
            return await runtime.slow(call)
        context.shares_writer = True
        merge = Merge(send_together, request.queue) if can_send_together(request, context) else None
        while True:
            try:
                if (response := await runtime.write(call, merge, (request, context))) is not None:
                    return response
            except Postponed as postponed:
                if postponed.prepare is None:
                    context.shares_writer = False
                    return await runtime.slow(call)
                await runtime.evaluate(postponed.prepare)
            merge = None

    async def _receive(
        self, request: ReceiveRequest, context: Context, receive: Receive, authorization: bytes
    ) -> MessagesResponse:
        """Claim messages; if there are none, wait until there are some, or for the given time."""
        runtime = self._started()
        polls = runtime.polls
        ends_at = time.monotonic() + wait_seconds(request)
        disconnect = asyncio.ensure_future(_disconnected(receive))
        claim = partial(_claim_if_connected, request, context, disconnect)
        try:
            while True:
                woken = runtime.loop.create_future()
                with polls.waiting(request.queue, partial(_finish_from_thread, woken)) as waiter:
                    response: MessagesResponse = await runtime.write(claim)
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

    async def _lifespan(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle the start and the end of the server, with the application if it does so, too."""
        answered = False

        async def observed() -> MutableMapping[str, Any]:
            event = await receive()
            if event["type"] == "lifespan.startup":
                self._end_polls_on_signals()
            else:
                self.close()
            return event

        async def answer(event: Mapping[str, Any]) -> None:
            nonlocal answered
            answered = True
            await send(event)

        if self._application is not None:
            try:
                await self._application(scope, observed, answer)
                return
            except Exception:
                if answered:
                    raise
        # Django's application refuses lifespan events before it reads one.
        while (event := await observed())["type"] == "lifespan.startup":
            await send({"type": "lifespan.startup.complete"})
        await send({"type": f"{event['type']}.complete"})

    def _end_polls_on_signals(self) -> None:
        """End polls when the server has to stop, because it first waits for its requests."""
        if current_thread() is not main_thread():
            return
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            previous = signal.getsignal(number)
            if callable(previous):
                signal.signal(number, partial(_signaled, loop, self.end_polls, previous))


def _signaled(
    loop: asyncio.AbstractEventLoop,
    end_polls: Callable[[], None],
    previous: Callable[[int, FrameType | None], Any],
    number: int,
    frame: FrameType | None,
) -> None:
    with suppress(RuntimeError):  # the loop is closed
        loop.call_soon_threadsafe(end_polls)
    previous(number, frame)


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


async def _encoded(response: wire.Response) -> Reply:
    messages = getattr(response, "messages", ())
    if not messages or sum(len(message.body) for message in messages) < LARGE:
        return Reply(200, wire.encode(response))
    return Reply(200, await asyncio.to_thread(wire.encode, response))


@lru_cache(maxsize=32)
def _encoded_headers(headers: Headers, content_type: str) -> Sequence[tuple[bytes, bytes]]:
    if content_type:
        headers = (*headers, ("content-type", content_type))
    return [(name.lower().encode(), value.encode("latin-1")) for name, value in headers]
