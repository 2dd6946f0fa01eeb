"""A load generator for the broker: connections that each send a request after every answer.

It runs in a process of its own, without Django and without an HTTP library, so that it needs less
of the processor than the server: `python -m benchmarks.web.http_load` reads one Load as JSON from
standard input, and writes a Result.
"""

import asyncio
import json
import sys
import time
from base64 import b64encode
from collections.abc import Callable
from dataclasses import asdict, dataclass

TOKEN = "benchmark"
BODY = b64encode(b"x" * 256).decode()
END_OF_HEADERS = b"\r\n\r\n"

Exchange = Callable[[bytes], bytes]
"""Return the next request after the answer to the previous one."""


@dataclass(frozen=True, kw_only=True)
class Load:
    port: int
    kind: str
    """`send`, `cycle` for a Receive and the Complete of its messages, or `poll` to wait for them.

    A poll writes the number of a message and the time of its arrival, in nanoseconds, on a line.
    """

    queue: str
    batch: int
    connections: int
    seconds: float


@dataclass(frozen=True, kw_only=True)
class Result:
    seconds: float
    requests: int
    cpu_seconds: float


def request(method: str, fields: dict[str, object]) -> bytes:
    """Return a request to the queue service as it is sent."""
    body = json.dumps(fields).encode()
    head = (
        f"POST /mqlite.v1.QueueService/{method} HTTP/1.1\r\nHost: broker\r\n"
        f"Authorization: Bearer {TOKEN}\r\nContent-Type: application/json\r\n"
        f"Content-Length: {len(body)}\r\n\r\n"
    )
    return head.encode() + body


class Connection(asyncio.Protocol):
    """Send the next request whenever the answer to the previous one is complete."""

    transport: asyncio.Transport
    answers = 0

    def __init__(self, first: bytes, exchange: Exchange) -> None:
        self._first = first
        self._exchange = exchange
        self._buffer = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        transport.write(self._first)

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        head, end, body = self._buffer.partition(END_OF_HEADERS)
        if not end:
            return
        _, _, length = head.lower().partition(b"content-length:")
        if len(body) < int(length.split(b"\r\n", 1)[0]):
            return
        if not head.startswith(b"HTTP/1.1 200"):
            raise SystemExit(f"the broker answered {self._buffer!r}")
        self._buffer = b""
        self.answers += 1
        self.transport.write(self._exchange(body))


def send_exchange(load: Load) -> tuple[bytes, Exchange]:
    """Return the first request and the exchange of a client that sends."""
    messages = [{"body": BODY}] * load.batch
    again = request("Send", {"queue": load.queue, "messages": messages})
    return again, lambda _: again


def cycle_exchange(load: Load) -> tuple[bytes, Exchange]:
    """Return the first request and the exchange of a client that receives and completes."""
    receive = request("Receive", {"queue": load.queue, "max_messages": load.batch})

    def exchange(body: bytes) -> bytes:
        answer = json.loads(body)
        if "messages" not in answer:
            return receive
        leases = [
            {"seq_number": message["seq_number"], "lock_token": message["lock_token"]}
            for message in answer["messages"]
        ]
        if len(leases) != load.batch:
            raise SystemExit("the queue has no more messages")
        if load.batch == 1:
            return request("Complete", {"queue": load.queue, **leases[0]})
        return request("CompleteBatch", {"queue": load.queue, "messages": leases})

    return receive, exchange


def poll_exchange(load: Load) -> tuple[bytes, Exchange]:
    """Return the request and the exchange of a client that waits for a message and deletes it."""
    again = request("Receive", {"queue": load.queue, "wait_time_ms": 20_000, "receive_mode": 1})

    def exchange(body: bytes) -> bytes:
        arrived = time.time_ns()
        for message in json.loads(body)["messages"]:
            print(message["seq_number"], arrived, flush=True)
        return again

    return again, exchange


EXCHANGES = {"send": send_exchange, "cycle": cycle_exchange, "poll": poll_exchange}


async def run(load: Load) -> Result:
    """Run the load for its time."""
    loop = asyncio.get_running_loop()
    first, exchange = EXCHANGES[load.kind](load)
    connections = [
        (await loop.create_connection(lambda: Connection(first, exchange), "127.0.0.1", load.port))[
            1
        ]
        for _ in range(load.connections)
    ]
    answered = sum(connection.answers for connection in connections)
    started, used = time.perf_counter(), time.process_time()
    await asyncio.sleep(load.seconds)
    spent = time.perf_counter() - started
    answered = sum(connection.answers for connection in connections) - answered
    result = Result(seconds=spent, requests=answered, cpu_seconds=time.process_time() - used)
    for connection in connections:
        connection.transport.abort()
    return result


if __name__ == "__main__":
    print(json.dumps(asdict(asyncio.run(run(Load(**json.load(sys.stdin)))))))
