"""The broker as a Django view, for projects that are served by WSGI.

A request occupies a thread of the server while it waits for a message or a result, so it waits
MAX_WAIT seconds at most. Middleware of the project applies, but not its transactions, its limits on
the size of a request, its protection against cross-site requests, or its login.
"""

import time
from collections.abc import Coroutine
from contextlib import suppress
from functools import cache
from threading import Event
from typing import Any, cast

from django.contrib.auth.decorators import login_not_required
from django.db import Error, connections
from django.db.transaction import non_atomic_requests
from django.http import HttpRequest, HttpResponse, RawPostDataException
from django.views.decorators.csrf import csrf_exempt

from ..queue.waiting import wait_for_task
from ..routers import workers_alias
from ..tenants.schemas import as_tenant
from ..transactions.pools import release_pooled_connections
from .broker import Broker, Reply, record_request
from .dispatch import Dispatch
from .errors import invalid_argument
from .limits import LimitedBody
from .long_polls import Polls
from .rpcs import RECEIVE
from .rpcs.context import Context
from .rpcs.receive import MessagesResponse, ReceiveRequest
from .rpcs.tasks import TaskResult, result_after_wait

MAX_WAIT = 5.0
"""Seconds that a request waits at most."""

CHUNK = 64 * 1024


@csrf_exempt
@login_not_required
def serve(request: HttpRequest, path: str) -> HttpResponse:
    """Answer a request for a path of the broker."""
    started = time.perf_counter()
    broker = _broker()
    method, path = str(request.method), f"/{path}"
    with as_tenant(None):  # an access key is valid for all tenants, on every domain
        reply = _run_to_end(_WsgiDispatch(broker, request).reply(method, path))
    response = HttpResponse(reply.body, status=reply.status)
    for name, value in broker.headers(method, reply):
        response[name] = value
    if not reply.content_type:
        del response["Content-Type"]
    record_request(method, path, reply, time.perf_counter() - started)
    return response


# Every database: a claim in the transaction of a request would be undone with its response.
for _alias in connections:
    serve = non_atomic_requests(_alias)(serve)


@cache
def _broker() -> Broker:
    return Broker.configured(using=workers_alias())  # not that of the first request's tenant


@cache
def _polls() -> Polls:
    return Polls(_broker().using)


def _run_to_end(coroutine: Coroutine[Any, Any, Reply]) -> Reply:
    """Run a coroutine that never suspends, without an event loop: Django refuses queries in one."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return cast("Reply", end.value)
    raise AssertionError("_WsgiDispatch awaits no future")


class _WsgiDispatch(Dispatch):
    """A request that runs and waits in the server's thread. Its methods block, never suspend."""

    def __init__(self, broker: Broker, request: HttpRequest) -> None:
        super().__init__(broker, request.headers.get)
        self._request = request

    def wait_seconds(self, wait_time_ms: int) -> float:
        return min(super().wait_seconds(wait_time_ms), MAX_WAIT)

    async def claim_or_wait(self, request: ReceiveRequest, context: Context) -> MessagesResponse:
        polls = _polls()
        ends_at = time.monotonic() + self.wait_seconds(request.wait_time_ms)
        while True:
            woken = Event()
            with polls.waiting(request.queue, woken.set) as waiter:
                response: MessagesResponse = RECEIVE.call(request, context)
                if response.messages or (left := ends_at - time.monotonic()) <= 0:
                    break
                polls.watch()
                release_pooled_connections()
                if not woken.wait(left):
                    break
                await self.authenticate()  # the key may have been revoked
                if not waiter.take_wake():
                    break
        if response.messages:
            polls.wake_after_success(request.queue)
        return response

    async def wait_for_result(self, known: TaskResult, seconds: float) -> TaskResult:
        release_pooled_connections()
        try:
            message = wait_for_task(self.broker.using, known.id, seconds)
        except Error, TimeoutError:
            return known
        key = await self.authenticate()  # it may have been revoked
        return result_after_wait(message, key)

    async def read_body(self) -> bytes:
        """Read from the stream, because `request.body` obeys DATA_UPLOAD_MAX_MEMORY_SIZE."""
        stream = request = self._request
        if request.META.get("wsgi.input_terminated") and not request.META.get("CONTENT_LENGTH"):
            stream = request.META["wsgi.input"]  # of a chunked request, Django's stream is empty
        body = LimitedBody()
        try:
            body.add(request.read(CHUNK))
            with suppress(RawPostDataException):  # raised after read(), unless the body is cached
                return request.body  # a middleware has read it
            while body.accepts_more and (chunk := stream.read(CHUNK)):
                body.add(chunk)
        except OSError as error:
            raise invalid_argument(f"Could not read the request: {error}.") from error
        return body.joined()
