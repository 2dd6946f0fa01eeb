"""The steps from a request to its reply, for both the ASGI broker and the WSGI view."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import partial
from typing import Any

from . import wire
from .authentication import Key
from .broker import Broker, Reply, error_reply
from .errors import Refusal, invalid_argument
from .limits import check_items, check_json
from .rpcs import RECEIVE
from .rpcs.context import Context
from .rpcs.receive import MessagesResponse, ReceiveRequest, wait_seconds
from .rpcs.services import Rpc
from .rpcs.tasks import TaskResult, is_unfinished


class ClientGone(Exception):
    """The client closed the connection before it was answered."""


class Dispatch(ABC):
    """One request. A subclass reads, runs and waits in the way of its server.

    By default, work runs in the current thread. `header` returns the value of a header.
    """

    def __init__(self, broker: Broker, header: Callable[[str], str | None]) -> None:
        self.broker = broker
        self.header = header

    async def reply(self, method: str, path: str) -> Reply:
        """Return the reply, also for an error. Raises ClientGone."""
        broker = self.broker
        if (reply := broker.open_reply(method, path)) is not None:
            return reply
        try:
            broker.check_origin(self.header)
            key = await self.authenticate()
            if path == "/metrics":
                return await self.read(partial(broker.metrics, key))
            rpc = broker.rpc(method, path)
            body = _readable(await self.read_body(), self.header)
            request = await self.convert(len(body), _decoded, rpc, body, key)
            return await self._call(rpc, request, broker.context(key, self.header))
        except ClientGone:
            raise
        except Exception as error:  # noqa: BLE001 - every error is an answer
            return error_reply(error)

    async def _call(self, rpc: Rpc, request: Any, context: Context) -> Reply:
        response: Any
        if rpc is RECEIVE:
            response = await self.claim_or_wait(request, context)
        else:
            response = await self.run(rpc, request, context)
            if is_unfinished(response) and (seconds := self.wait_seconds(request.wait_time_ms)):
                response = await self.wait_for_result(response, seconds)
        messages = getattr(response, "messages", ())
        size = sum(len(message.body) for message in messages) if messages else 0
        body = await self.convert(size, wire.encode, response)
        return Reply(200, body, is_quiet=rpc is RECEIVE and not messages)

    async def authenticate(self) -> Key:
        """Return the key of the request; raise Refusal if it has no valid one."""
        authorization = (self.header("authorization") or "").encode("latin-1", "replace")
        keyring = self.broker.keyring
        key = keyring.known_key(authorization)
        if key is None and authorization:
            key = await self.read(partial(keyring.stored_key, authorization))
        if key is None:
            raise Refusal(
                401, "unauthenticated", "Send a valid access key as 'Authorization: Bearer KEY'."
            )
        return key

    def wait_seconds(self, wait_time_ms: int) -> float:
        """Return how long a request with this `wait_time_ms` may wait."""
        return wait_seconds(wait_time_ms)

    async def read[T](self, call: Callable[[], T]) -> T:
        """Run a function that reads from the database."""
        return call()

    async def convert[T](self, size: int, function: Callable[..., T], *args: Any) -> T:
        """Run a function that decodes or encodes about `size` bytes of JSON."""
        return function(*args)

    async def run(self, rpc: Rpc, request: Any, context: Context) -> Any:
        """Run the RPC and return its response."""
        return rpc.call(request, context)

    @abstractmethod
    async def read_body(self) -> bytes:
        """Return the request's body; raise Refusal if it is too large or does not arrive."""

    @abstractmethod
    async def claim_or_wait(self, request: ReceiveRequest, context: Context) -> MessagesResponse:
        """Claim messages; if there are none, wait until there are some, or for the given time."""

    @abstractmethod
    async def wait_for_result(self, known: TaskResult, seconds: float) -> TaskResult:
        """Wait until the task has finished or the time is up, and return its result.

        At shutdown or without a database, return the known result: the client needs its id.
        """


def _decoded(rpc: Rpc, body: bytes, key: Key) -> Any:
    """Return the request; raise Refusal if it is wrong, or if the key may not send it."""
    request = None
    if rpc.decode is not None:
        check_json(body)
        try:
            request = rpc.decode(body)
        except ValueError as error:
            raise invalid_argument(str(error)) from error
    check_items(request, rpc.max_items)
    rpc.check_rights(request, key)
    return request


def _readable(body: bytes, header: Callable[[str], str | None]) -> bytes:
    """Return the body; raise Refusal if it is compressed, or if the server has dropped it."""
    if (header("content-encoding") or "identity").lower() != "identity":
        raise Refusal(415, "unimplemented", "Send the request without a Content-Encoding.")
    has_body = header("transfer-encoding") or (header("content-length") or "0") != "0"
    if not body and has_body and header("upgrade"):
        raise invalid_argument(
            "The server dropped the body of a request with an Upgrade header: run uvicorn with "
            "--http h11, or set the client to HTTP/1.1."
        )
    return body
