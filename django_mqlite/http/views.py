"""The broker as a Django view, for projects that are served by WSGI.

A request occupies a thread of the server while it waits for a message or a result, so it waits
MAX_WAIT seconds at most. Middleware of the project applies, but not its transactions, its limits on
the size of a request, its protection against cross-site requests, or its login.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from threading import Event

from django.contrib.auth.decorators import login_not_required
from django.db import Error, connections
from django.db.transaction import non_atomic_requests
from django.http import HttpRequest, HttpResponse, RawPostDataException
from django.views.decorators.csrf import csrf_exempt

from ..transactions.pools import release_pooled_connections
from ..verbs.inspection.waiting import wait_for_task
from . import wire
from .access_keys import Key
from .broker import Broker, Reply, decoded, error_reply, readable, record_request, required
from .errors import invalid_argument
from .limits import LimitedBody
from .long_polls import Polls
from .rpcs import RECEIVE
from .rpcs.context import Context
from .rpcs.receive import MessagesResponse, ReceiveRequest, wait_seconds
from .rpcs.tasks import TaskResult, is_unfinished, result_after_wait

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
    reply = _reply(broker, request, method, path)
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
    return Broker.configured()


@cache
def _polls() -> Polls:
    return Polls(_broker().using)


def _reply(broker: Broker, request: HttpRequest, method: str, path: str) -> Reply:
    if (reply := broker.open_reply(method, path)) is not None:
        return reply
    try:
        broker.check_origin(request.headers.get)
        key = _authenticate(broker, request)
        if path == "/metrics":
            return broker.metrics(key)
        rpc = broker.rpc(method, path)
        rpc_request = decoded(rpc, readable(_read_body(request), request.headers.get), key)
        context = broker.context(key, request.headers.get)
        authenticate = partial(_authenticate, broker, request)
        if rpc is RECEIVE:
            response = _receive(rpc_request, context, authenticate)
            return Reply(200, wire.encode(response), is_quiet=not response.messages)
        answer = rpc.call(rpc_request, context)
        if is_unfinished(answer) and (seconds := _wait_seconds(rpc_request.wait_time_ms)):
            answer = _wait_for_result(answer, seconds, context, authenticate)
        return Reply(200, wire.encode(answer))
    except Exception as error:  # noqa: BLE001 - every error is an answer
        return error_reply(error)


def _authenticate(broker: Broker, request: HttpRequest) -> Key:
    authorization = request.headers.get("Authorization", "").encode("latin-1", "replace")
    keyring = broker.keyring
    return required(keyring.known_key(authorization) or keyring.stored_key(authorization))


def _receive(
    request: ReceiveRequest, context: Context, authenticate: Callable[[], Key]
) -> MessagesResponse:
    """Claim messages; if there are none, wait until there are some, or for the given time."""
    polls = _polls()
    ends_at = time.monotonic() + _wait_seconds(request.wait_time_ms)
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
            authenticate()  # the key may have been revoked
            if not waiter.take_wake():
                break
    if response.messages:
        polls.wake_after_success(request.queue)
    return response


def _wait_for_result(
    known: TaskResult, seconds: float, context: Context, authenticate: Callable[[], Key]
) -> TaskResult:
    """Wait until the task has finished or the time is up, and return its result."""
    release_pooled_connections()
    try:
        message = wait_for_task(context.using, known.id, seconds)
    except (Error, TimeoutError):
        return known  # the client needs its id
    return result_after_wait(message, authenticate())  # the key may have been revoked


def _wait_seconds(wait_time_ms: int) -> float:
    return min(wait_seconds(wait_time_ms), MAX_WAIT)


def _read_body(request: HttpRequest) -> bytes:
    """Return the request's body; raise Refusal if it is too large.

    It is read from the stream, because `request.body` obeys DATA_UPLOAD_MAX_MEMORY_SIZE.
    """
    stream = request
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
