"""Clients that are slow, large, many or gone: the broker serves the others and loses nothing.

`make crash` runs longer versions.
"""

import json
import os
import resource
import selectors
import socket
import struct
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import psutil
import pytest

from tests.http.polls import ENDLESS_MS, OBSERVED
from tests.http.serving import TOKEN, Client, b64, lease_of, start_server
from tests.support.waiting import PATIENCE, wait_until

IS_LONG = "MQLITE_TEST_CRASH_ROUNDS" in os.environ
POLLS = 1_000
SLOW_CLIENTS = 500 if IS_LONG else 100
LARGE_REQUESTS = 24 if IS_LONG else 4
CUTS = 1 if IS_LONG else 16
"""A request is cut at every this many bytes."""

LOCK_MS = 600_000

# A fork would not inherit the limit that many_files() raises.
pytestmark = [pytest.mark.new_interpreter, pytest.mark.rule("24.7")]


@pytest.fixture(scope="module", autouse=True)
def many_files():
    """Allow this process, and the brokers that it starts, as many connections as the tests use."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    needed = 4 * POLLS
    if hard != resource.RLIM_INFINITY and hard < needed:
        pytest.skip(f"the system allows {hard} open files for each process, and {needed} are used")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, needed), hard))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@pytest.fixture(scope="module")
def server(subprocesses, served, many_files):
    log = served.beside / "faults.log"
    server = start_server("runbroker", served.name, log, "--read-timeout=3600", **OBSERVED)
    server.wait_ready()
    yield server
    server.end()


@pytest.fixture
def client(server, http):
    return Client(url=server.url, http=http)


@pytest.fixture
def queue(client):
    return client.queue(lock_duration_ms=LOCK_MS)


def raw_request(client: Client, method: str, **fields) -> bytes:
    """Return the bytes of a request."""
    body = json.dumps(fields).encode()
    path = client.path(method).removeprefix(client.url)
    return (
        f"POST {path} HTTP/1.1\r\nHost: broker\r\nAuthorization: Bearer {TOKEN}\r\n"
        f"Content-Length: {len(body)}\r\n\r\n"
    ).encode() + body


@contextmanager
def connected(server, data: bytes = b"") -> Iterator[socket.socket]:
    with socket.create_connection(("127.0.0.1", server.port), PATIENCE) as connection:
        connection.sendall(data)
        yield connection


def reset(connection: socket.socket) -> None:
    """Close the connection at once, as if the client had lost its power."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.close()


def connection_count(server) -> int:
    """Count the connections, also those that only the client has closed."""
    connections = psutil.Process(server.popen.pid).net_connections("tcp")
    return sum(connection.status != psutil.CONN_LISTEN for connection in connections)


def client_ports(server) -> set[int]:
    connections = psutil.Process(server.popen.pid).net_connections("tcp")
    return {connection.raddr.port for connection in connections if connection.raddr}


def test_slow_bodies_delay_no_other_client(client, server, queue):
    before = connection_count(server)
    request = raw_request(client, "Send", queue=queue, messages=[{"body": b64(b"slow")}])
    with ExitStack() as stack:
        slow = [stack.enter_context(connected(server, request[:-20])) for _ in range(SLOW_CLIENTS)]
        for index in range(-20, -10):
            for connection in slow:
                connection.sendall(request[index : index + 1])
            client.send(queue, b"quick")
        assert client.stats(queue)["active"] == 10
        for connection in slow[: SLOW_CLIENTS // 2]:
            connection.sendall(request[-10:])
            assert b" 200 OK" in connection.recv(1_000)

    assert client.stats(queue)["active"] == 10 + SLOW_CLIENTS // 2
    wait_until(lambda: connection_count(server) <= before, "the connections to end")


def test_large_requests_are_stored_beside_small_ones(client, queue):
    body = b"x" * (1024 * 1024)
    messages = [{"body": b64(body)}] * 23
    with ThreadPoolExecutor(4) as pool:
        large = [
            pool.submit(client.post, "Send", {"queue": queue, "messages": messages})
            for _ in range(LARGE_REQUESTS)
        ]
        for _ in range(20):
            client.send(queue, b"small")
        assert [request.result(PATIENCE * 4).status_code for request in large] == [
            200
        ] * LARGE_REQUESTS

    assert client.stats(queue)["active"] == 20 + 23 * LARGE_REQUESTS


def test_a_thousand_idle_polls_claim_nothing_more_than_there_is(client, server, queue):
    request = raw_request(client, "Receive", queue=queue, wait_time_ms=ENDLESS_MS, receive_mode=1)
    with ExitStack() as stack, selectors.DefaultSelector() as selector:
        for _ in range(POLLS):
            connection = stack.enter_context(connected(server, request))
            selector.register(connection, selectors.EVENT_READ)
        ports = {key.fileobj.getsockname()[1] for key in selector.get_map().values()}
        numbers = client.send(queue, *(b"%d" % number for number in range(20)))

        answers: list[dict] = []
        while sum(len(answer["messages"]) for answer in answers) < len(numbers):
            ready = selector.select(PATIENCE)
            assert ready, f"{len(answers)} polls were answered"
            answers += [answer_of(key.fileobj) for key, _ in ready]

        received = [message["seq_number"] for answer in answers for message in answer["messages"]]
        assert sorted(received) == numbers
        assert client.stats(queue)["total"] == 0

    with connected(server, raw_request(client, "Stats", queue=queue)) as last:
        answer_of(last)  # connections are accepted in order, so all polls have been accepted
    wait_until(lambda: not ports & client_ports(server), "the connections to be closed")
    (number,) = client.send(queue, b"after them")
    assert client.numbers(queue, state="active") == [number]


def answer_of(connection: socket.socket) -> dict:
    """Return the JSON of an answer that has begun to arrive."""
    body = b""
    head = bytearray()
    while not head.endswith(b"\r\n\r\n"):
        head += connection.recv(1)
    while not body.endswith(b"\n"):
        body += connection.recv(65_536)
    return json.loads(body)


@pytest.fixture(params=["closes", "resets"])
def vanish(request):
    """The ways in which a client vanishes."""
    return socket.socket.close if request.param == "closes" else reset


def cuts(request: bytes) -> list[int]:
    return [*range(1, len(request), CUTS), len(request) - 1]


def test_sender_that_vanishes_before_the_end_stores_nothing(client, server, queue, vanish):
    request = raw_request(client, "Send", queue=queue, messages=[{"body": b64(b"lost")}])

    for cut in cuts(request):
        with connected(server, request[:cut]) as connection:
            vanish(connection)
    with connected(server, request) as connection:  # without waiting for the answer
        vanish(connection)
    client.send(queue, b"the last one")

    wait_until(lambda: connection_count(server) < 10, "the connections to end")
    assert client.stats(queue)["total"] in (1, 2)


def test_receiver_that_vanishes_loses_its_lease_in_time(client, server, queue, vanish, file):
    sent = client.send(queue, *(b"%d" % number for number in range(60)))
    request = raw_request(client, "Receive", queue=queue, wait_time_ms=1_000)

    for cut in cuts(request)[-20:]:
        with connected(server, request[:cut]) as connection:
            vanish(connection)
    assert client.stats(queue)["locked"] == 0

    for _ in range(20):  # the whole request, without waiting for the answer
        with connected(server, request) as connection:
            vanish(connection)
    with connected(server, request) as connection:  # after the claim
        assert connection.recv(1)
        vanish(connection)
    locked = client.call("Peek", queue=queue, state="locked")["messages"]
    assert max(message["locked_until_ms"] for message in locked) <= now_of(client) + LOCK_MS

    received: set[int] = set()

    def receive_the_rest() -> bool:
        file.expire_leases()
        leases = [
            {key: message[key] for key in ("seq_number", "lock_token")}
            for message in client.receive(queue, max_messages=256)
        ]
        results = client.call("CompleteBatch", queue=queue, messages=leases)["results"]
        received.update(result["seq_number"] for result in results if result["ok"])
        return len(received) == len(sent)

    wait_until(receive_the_rest, "the messages of the receivers that vanished")
    assert sorted(received) == sent


def now_of(client: Client) -> int:
    """Return the time of the database: that of a message that was just stored."""
    queue = client.queue()
    client.send(queue)
    (message,) = client.call("Peek", queue=queue)["messages"]
    return message["enqueued_at_ms"]


def test_completion_by_a_client_that_vanishes_is_done_once_or_not_at_all(client, server, vanish):
    queue = client.queue(lock_duration_ms=600_000)
    client.send(queue)
    message = client.receive_one(queue)
    request = raw_request(client, "Complete", **lease_of(queue, message))
    for cut in cuts(request)[-3:]:
        with connected(server, request[:cut]) as connection:
            vanish(connection)
    assert client.stats(queue)["locked"] == 1

    with connected(server, request) as connection:
        vanish(connection)

    # The client repeats it, because it does not know.
    assert client.settle("Complete", queue, message) == {"ok": True}
    assert client.stats(queue)["total"] == 0
