"""The limits of requests and answers."""

import json
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from threading import Event, current_thread

import httpx
import psutil
import pytest

from django_mqlite.http import limits
from django_mqlite.http.rpcs import RPCS
from django_mqlite.queue.sending import enqueue
from django_mqlite.topics import routing
from tests.http.serving import Client, b64, start_server
from tests.support.waiting import PATIENCE, wait_until

pytestmark = pytest.mark.rule("19.2")

INVALID = (400, "invalid_argument")
BATCHES = ("/Send", "/Schedule", "Batch", "/ReceiveDeferred")


@pytest.fixture
def local(in_process):
    """A client of the broker in this process, whose limits a test may lower."""
    return Client(url=in_process.url, http=httpx.Client(transport=in_process))


@pytest.mark.parametrize("path", [path for path in RPCS if path.endswith(BATCHES)])
def test_request_about_too_many_messages_is_refused(client, path):
    queue = client.queue()
    items = {"seq_numbers": [1] * 10_001} if "Deferred" in path else {"messages": [{}] * 10_001}

    answer = client.http.post(
        client.url + path, headers=client.headers, json={"queue": queue, **items}
    )

    assert answer.status_code == 400
    limit = 2_000 if path.endswith(("AbandonBatch", "RejectBatch")) else 10_000
    assert answer.json()["message"] == f"A request has at most {limit:,} messages, not 10,001."
    assert client.numbers(queue) == []


def test_largest_send_is_stored_whatever_its_texts_contain(client):
    queue, text = client.queue(), '\\"[[[{{{,null\\'

    numbers = client.send(queue, *[b""] * 10_000, properties={"a": text})

    assert len(numbers) == 10_000
    assert client.receive_one(queue)["properties"] == {"a": text}
    client.http.post(
        f"{client.url}/django_mqlite.v1.QueueService/DeleteQueue",
        headers=client.headers,
        json={"name": queue, "everything": True},
    ).raise_for_status()


def too_much_json():
    return {
        "levels of nesting": b"[" * 600 + b"]" * 600,
        "objects and arrays": b"[" + b"{}, null," * 500_000 + b"{}]",
        "strings": b'[{"properties": {' + b'"":"",' * 500_000 + b'"":""}}]',
        "values": b'[{"body": [' + b"999," * 4_000_000 + b"0]}]",
    }


def test_json_with_too_many_parts_is_refused(client):
    for part, messages in too_much_json().items():
        answer = client.post("Send", b'{"queue": "\\\\", "messages": %s}' % messages)

        assert (answer.status_code, answer.json()["code"]) == INVALID
        assert f" {part}, not " in answer.json()["message"]


def test_error_does_not_repeat_a_large_request(client):
    assert len(client.post("Send", {"x" * 100_000: 1}).json()["message"]) == 2_000


def test_sample_of_a_filter_has_the_limit_of_a_body(client):
    message = {"body": b64(bytes(1024 * 1024 + 1))}

    assert client.refused("TestFilter", expr="true", message=message)[0] == 413


@pytest.mark.parametrize(("limit", "value"), [("MAX_COPIES", 5), ("MAX_COPIED_BYTES", 10)])
def test_send_with_too_many_copies_is_refused(local, monkeypatch, limit, value):
    monkeypatch.setattr(limits, limit, value)
    topic = local.new_name("t")
    first, *_ = (local.subscription(topic, expr) for expr in ("", "true", "false"))

    assert local.refused("Send", queue=topic, messages=[{"body": b64(b"ab")}] * 3) == INVALID
    assert local.numbers(first) == []
    assert len(local.send(topic, b"ab", b"ab")) == 2


def test_send_whose_filters_take_too_long_together_is_refused(local, monkeypatch):
    seconds = count()
    monkeypatch.setattr(routing, "thread_time", lambda: next(seconds))
    topic = local.new_name("t")
    queue = local.subscription(topic, "true")

    assert local.refused("Send", queue=topic, messages=[{}] * 6) == INVALID
    assert local.numbers(queue) == []
    assert len(local.send(topic, *[b""] * 5)) == 5


@pytest.mark.parametrize("large", [{"body": b64(bytes(600))}, {"properties": {"a": "x" * 600}}])
def test_answer_ends_with_the_message_that_exceeds_its_size(local, monkeypatch, large):
    monkeypatch.setattr(limits, "MAX_ANSWER_BYTES", 1_000)
    queue = local.queue()
    a, b, c = local.call("Send", queue=queue, messages=[large] * 3)["seq_numbers"]
    for message in local.receive(queue, max_messages=3):
        local.settle("Defer", queue, message)

    answers = [local.call("ReceiveDeferred", queue=queue, seq_numbers=[c, b, a]) for _ in range(2)]

    assert [[m["seq_number"] for m in answer["messages"]] for answer in answers] == [[c, b], [a]]
    assert local.numbers(queue) == [a, b]


def test_running_filter_delays_no_other_write(local, monkeypatch):
    topic, other = local.new_name("t"), local.queue()
    queue = local.subscription(topic, "true")
    running, released = Event(), Event()

    def evaluate(filter, variables):
        running.set()
        return released.wait(2 * PATIENCE)

    monkeypatch.setattr(routing, "evaluate", evaluate)
    with ThreadPoolExecutor(1) as pool:
        sent = pool.submit(local.send, topic)
        try:
            assert running.wait(PATIENCE)
            assert local.send(other)
        finally:
            released.set()

    assert sent.result() == local.numbers(queue)


@pytest.mark.parametrize(("subscriptions", "messages"), [(0, 1_001), (2, 501)])
def test_bulk_send_does_not_run_in_the_writer(local, monkeypatch, subscriptions, messages):
    name = local.new_name("t") if subscriptions else local.queue()
    for _ in range(subscriptions):
        local.subscription(name)
    threads = set()
    module = routing if subscriptions else enqueue
    monkeypatch.setattr(module, "notify_after_commit", lambda _: threads.add(current_thread().name))

    local.send(name, *[b""] * messages)

    (thread,) = threads
    assert thread.startswith("mqlite-http-slow")


@pytest.fixture
def capped(subprocesses, file, http, tmp_path):
    """A broker with 128 descriptors, its client and its process."""
    if sys.platform != "linux":
        pytest.skip("NOT TESTED: limits of another process need Linux")
    server = start_server(
        "runbroker", file.name, tmp_path / "log", "--no-reaper", MALLOC_ARENA_MAX="1"
    )
    try:
        process = psutil.Process(server.popen.pid)
        process.rlimit(psutil.RLIMIT_NOFILE, (128, 128))
        server.wait_ready()
        yield server, Client(url=server.url, http=http), process
    finally:
        server.end()


@pytest.mark.new_interpreter
def test_costly_requests_are_answered_under_a_cap_on_memory_and_time(capped):
    server, client, process = capped
    queue, topic, expr = client.queue(), client.new_name("t"), r'# matches "\\w{100}x"'
    copies = client.subscription(topic, f"any(body_json.items, {expr})")
    memory = process.memory_info().vms + 200 * 1024 * 1024
    seconds = int(sum(process.cpu_times()[:2])) + 20
    process.rlimit(psutil.RLIMIT_AS, (memory, memory))
    process.rlimit(psutil.RLIMIT_CPU, (seconds, seconds))
    items = [*map(str, range(1_000)), "a" * 100 + "x"]

    refused = [
        client.post("Send", b'{"queue": "%s", "messages": %s}' % (queue.encode(), messages))
        for messages in (*too_much_json().values(), b"[" + b"{}," * 10_000_000 + b"{}]")
    ]
    dots = {"subject": "." * 199}
    tested = client.call("TestFilter", expr=f"any(subject_parts, {expr})", message=dots)
    copied = client.send(topic, json.dumps({"items": items}).encode())

    assert {answer.status_code for answer in refused} == {400}
    assert tested == {"valid": True, "ran": True, "matched": False}
    assert (client.numbers(queue), client.numbers(copies)) == ([], copied)
    assert "Traceback" not in server.output


@pytest.mark.new_interpreter
def test_too_many_connections_are_closed_and_logged_once(capped):
    server, client, process = capped
    queue = client.queue()

    with ExitStack() as stack:
        process.suspend()  # so that the connections arrive at once
        sockets = [stack.enter_context(socket.socket()) for _ in range(200)]
        for connection in sockets:
            connection.settimeout(PATIENCE)
            connection.connect(("127.0.0.1", server.port))
        process.resume()
        wait_until(lambda: "raise the limit of open files" in server.output, "the warning")

        assert sockets[-1].recv(1) == b""
        assert client.stats(queue)["total"] == 0

    assert server.output.count("raise the limit of open files") == 1
    assert server.output.count("Traceback") <= 1
