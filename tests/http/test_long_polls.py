"""Requests that wait for messages."""

import asyncio
import json
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from django.db import connections
from django.test import RequestFactory

from django_mqlite import enqueue
from django_mqlite.http import views
from django_mqlite.http.asgi import MqliteBroker
from django_mqlite.http.authentication import Keyring
from django_mqlite.http.broker import Broker
from django_mqlite.http.long_polls import Polls, Waiter
from django_mqlite.http.rpcs.receive import wait_seconds
from django_mqlite.http.writer import Writer
from django_mqlite.models import AccessKey, Message
from tests.http.polls import ENDLESS_MS, count_polls, wait_for_polls
from tests.http.serving import TOKEN, Client, lease_of
from tests.support.waiting import PATIENCE

LONG = ENDLESS_MS
"""Milliseconds that a request waits, unless the broker limits them."""


@pytest.fixture
def threads():
    with ThreadPoolExecutor(8) as pool:
        yield pool


@pytest.fixture
def start_poll(client, endpoint, threads):
    """Send a Receive; return its future messages once the broker has registered it."""

    def start(queue):
        before = count_polls(endpoint, queue)
        messages = threads.submit(client.receive, queue, wait_time_ms=LONG)
        wait_for_polls(endpoint, queue, count=before + 1)
        return messages

    return start


@pytest.mark.rule("19.4")
@pytest.mark.every_server
def test_waiting_request_gets_a_message_that_a_client_sends(client, start_poll):
    queue = client.queue()
    waiting = start_poll(queue)

    (number,) = client.send(queue)

    assert [message["seq_number"] for message in waiting.result(PATIENCE)] == [number]


@pytest.mark.rule("19.4")
@pytest.mark.every_server
def test_waiting_request_gets_a_message_that_django_enqueues(client, start_poll, file):
    queue = client.queue()
    waiting = start_poll(queue)

    message = file.enqueue(queue, "x")

    assert [received["seq_number"] for received in waiting.result(PATIENCE)] == [message.pk]


@pytest.mark.rule("19.4")
@pytest.mark.every_server
def test_waiting_request_gets_the_next_message_of_a_group(client, start_poll):
    queue = client.queue(ordering_mode="group_fifo")
    _, second = client.send(queue, b"a", b"b", group_id="g")
    first = client.receive_one(queue)
    waiting = start_poll(queue)

    client.settle("Complete", queue, first)

    assert [message["seq_number"] for message in waiting.result(PATIENCE)] == [second]


@pytest.mark.rule("19.4")
@pytest.mark.every_server
def test_each_message_goes_to_one_of_many_waiting_requests(client, start_poll):
    queue = client.queue()
    waiting = [start_poll(queue) for _ in range(6)]

    numbers = client.send(queue, *[b"x"] * 6)

    received = [message["seq_number"] for w in waiting for message in w.result(PATIENCE)]
    assert sorted(received) == numbers


@pytest.mark.rule("19.4")
@pytest.mark.every_server
def test_request_that_waits_in_vain_gets_an_empty_answer(client):
    response = client.post("Receive", {"queue": client.queue(), "wait_time_ms": 50})

    assert (response.status_code, response.content) == (200, b'{"messages":[]}\n')


@pytest.mark.rule("19.4")
@pytest.mark.every_server
def test_unknown_queue_is_not_waited_for(client):
    assert client.refused("Receive", queue="no-such", wait_time_ms=LONG) == (404, "not_found")


@pytest.mark.rule("19.4")
@pytest.mark.parametrize(
    ("milliseconds", "seconds"), [(-1, 0), (0, 0), (1_500, 1.5), (20_001, 20), (2**62, 20)]
)
def test_wait_is_clamped(milliseconds, seconds):
    assert wait_seconds(milliseconds) == seconds


@pytest.mark.rule("19.4")
@pytest.mark.parametrize("kind", ["runbroker", "asgi"])
def test_client_that_vanishes_while_waiting_claims_nothing(server_of, http, kind):
    server = server_of(kind)
    client = Client(url=server.url, http=http)
    queue = client.queue()
    body = json.dumps({"queue": queue, "wait_time_ms": LONG}).encode()
    path = client.path("Receive").removeprefix(f"http://127.0.0.1:{server.port}")
    head = f"POST {path} HTTP/1.1\r\nHost: x\r\nAuthorization: {TOKEN}\r\n"
    with socket.create_connection(("127.0.0.1", server.port)) as connection:
        connection.sendall(f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body)
        wait_for_polls(server, queue)
        client.queue()  # a write behind the first claim, so that the request waits afterwards
    wait_for_polls(server, queue, "ended")

    (number,) = client.send(queue)

    received = client.receive_one(queue)
    assert (received["seq_number"], received["delivery_count"]) == (number, 1)
    assert client.settle("Complete", queue, received) == {"ok": True}
    assert client.refused("Defer", **lease_of(queue, received)) == (409, "lock_lost")


# The registry


class Wakes:
    """Count the wakes of a waiter."""

    def __init__(self, queue="jobs"):
        self.count = 0
        self.waiter = Waiter(queue, self._wake)

    def _wake(self):
        self.count += 1


@pytest.fixture
def polls(monkeypatch):
    """A registry without its thread."""
    polls = Polls("default")
    monkeypatch.setattr(polls, "_start", lambda: None)
    yield polls
    polls.close()


def added(polls, count, queue="jobs"):
    wakes = [Wakes(queue) for _ in range(count)]
    for wake in wakes:
        polls.add(wake.waiter)
    return wakes


@pytest.mark.rule("19.4")
def test_commit_wakes_one_request_and_its_success_two_more(polls):
    wakes = added(polls, 5)
    other = added(polls, 1, queue="other")

    polls.wake("jobs")
    assert [wake.count for wake in wakes] == [1, 0, 0, 0, 0]
    polls.wake_after_success("jobs")

    assert [wake.count for wake in wakes + other] == [1, 1, 1, 0, 0, 0]


@pytest.mark.rule("19.4")
def test_woken_request_that_ends_without_a_claim_wakes_another(polls):
    first, second = added(polls, 2)
    polls.wake("jobs")

    polls.remove(first.waiter)

    assert (first.count, second.count) == (1, 1)


@pytest.mark.rule("19.4")
def test_woken_request_that_claims_wakes_no_other(polls):
    first, second = added(polls, 2)
    polls.wake("jobs")

    assert first.waiter.take_wake()
    polls.remove(first.waiter)

    assert (first.count, second.count) == (1, 0)


@pytest.mark.rule("19.4")
def test_request_that_ends_before_it_is_woken_wakes_no_other(polls):
    first, second = added(polls, 2)

    polls.remove(first.waiter)

    assert (first.count, second.count) == (0, 0)


@pytest.mark.rule("19.4")
def test_closing_wakes_every_request_and_later_ones(polls):
    wakes = added(polls, 3)

    polls.close()
    (late,) = added(polls, 1)

    assert [wake.count for wake in [*wakes, late]] == [1, 1, 1, 1]


@pytest.mark.rule("19.4")
@pytest.mark.django_db(transaction=True)
def test_one_thread_watches_for_every_request(queue):
    woken = threading.Event()
    polls = Polls("default")
    try:
        polls.add(Waiter("jobs", woken.set))
        polls.watch()
        enqueue("jobs", None)

        assert woken.wait(PATIENCE)
    finally:
        polls.close()


@pytest.mark.rule("19.4")
@pytest.mark.django_db(transaction=True)
def test_number_of_claims_depends_on_the_messages_and_not_on_the_requests(queue, monkeypatch):
    """Forty requests wait twice for one message; each claims once before it waits."""
    claims = []
    submit = Writer.submit

    def counting(writer, job):
        claims.append(job)
        submit(writer, job)

    monkeypatch.setattr(Writer, "submit", counting)
    app = application(is_open=True)

    async def run():
        requests = [asyncio.ensure_future(receive_from(app)) for _ in range(40)]
        await until(lambda: len(claims) == 40)
        await asyncio.to_thread(enqueue_and_close)
        _, pending = await asyncio.wait(requests, return_when=asyncio.FIRST_COMPLETED)
        await asyncio.to_thread(enqueue_and_close)
        _, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
        app.end_polls()
        await asyncio.wait(pending)
        app.close()
        return sum(len(request.result()["messages"]) for request in requests)

    assert asyncio.run(run()) == 2
    assert len(claims) < 70  # 40, and about 5 for each message


def enqueue_and_close():
    enqueue("jobs", None)
    connections.close_all()


async def until(condition):
    async with asyncio.timeout(PATIENCE):
        while not condition():  # noqa: ASYNC110 - other threads make it true
            await asyncio.sleep(0.01)


@pytest.mark.rule("19.4")
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("wait_time_ms", [0, LONG])
@pytest.mark.parametrize("receive_mode", [0, 1], ids=["lease", "delete"])
def test_client_that_vanishes_behind_other_writes_claims_nothing(queue, wait_time_ms, receive_mode):
    message = enqueue("jobs", None)
    app = application(is_open=True)

    async def run():
        release, gone = threading.Event(), asyncio.Event()
        writing = asyncio.ensure_future(app._started().write(release.wait))
        request = asyncio.ensure_future(
            receive_from(app, gone=gone, wait_time_ms=wait_time_ms, receive_mode=receive_mode)
        )
        await gone.wait()
        release.set()
        await asyncio.gather(writing, request)
        app.close()

    asyncio.run(run())

    assert Message.objects.get(pk=message.pk).delivery_count == 0


def poll_asgi(secret):
    async def run():
        app = application()
        with closing(app):
            return await receive_from(app, secret=secret)

    return asyncio.run(run())


def poll_wsgi(secret):
    request = RequestFactory(headers={"Authorization": secret}).post(
        "/", {"queue": "jobs", "wait_time_ms": LONG}, content_type="application/json"
    )
    try:
        return json.loads(views.serve(request, "mqlite.v1.QueueService/Receive").content)
    finally:
        views._polls().close()
        views._polls.cache_clear()
        connections.close_all()


@pytest.fixture(params=[poll_asgi, poll_wsgi])
def waiting(request, transactional_db, queue, threads, monkeypatch):
    """The future answer to a request with the key "app" that has found the queue empty."""
    is_waiting, watch = threading.Event(), Polls.watch
    monkeypatch.setattr(Polls, "watch", lambda polls: (watch(polls), is_waiting.set()))
    monkeypatch.setattr(views, "_broker", lambda: application().broker)
    monkeypatch.setattr(views, "MAX_WAIT", PATIENCE)
    answer = threads.submit(request.param, AccessKey.objects.create_key("app", listen=["*"]).secret)
    assert is_waiting.wait(PATIENCE)
    return answer


@pytest.mark.rule("19.4")
def test_commit_answers_the_request_that_is_waiting(waiting):
    message = enqueue("jobs", None)

    assert waiting.result(PATIENCE)["messages"][0]["seq_number"] == message.pk


@pytest.mark.rule("19.4")
def test_key_that_is_revoked_while_its_request_waits_claims_nothing(waiting, clock):
    AccessKey.objects.revoke("app")
    clock.advance(5)

    message = enqueue("jobs", None)

    assert waiting.result(PATIENCE)["code"] == "unauthenticated"
    assert Message.objects.get(pk=message.pk).delivery_count == 0


def application(*, is_open=False):
    keyring = Keyring(using="default", is_open=is_open)
    return MqliteBroker(broker=Broker(using="default", keyring=keyring, cors=""))


async def receive_from(app, *, secret="", gone=None, **fields):
    """Send a Receive to the application and return its answer.

    With `gone`, the client disconnects after its request and sets that event.
    """
    body = json.dumps({"queue": "jobs", "wait_time_ms": LONG, **fields}).encode()
    headers = [(b"authorization", secret.encode())]
    path = "/mqlite.v1.QueueService/Receive"
    scope = {"type": "http", "method": "POST", "path": path, "headers": headers}
    events = [{"type": "http.request", "body": body}]
    sent = []

    async def receive():
        if events:
            return events.pop()
        if gone is None:
            await asyncio.Event().wait()
        gone.set()
        return {"type": "http.disconnect"}

    async def send(event):
        sent.append(event)

    await app(scope, receive, send)
    return json.loads(sent[1]["body"]) if sent else None
