"""23 The Python client, against real brokers, also behind a proxy that loses answers."""

import asyncio
import logging
import socket
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Thread
from unittest.mock import Mock

import pytest

from django_mqlite.client import (
    BrokerError,
    Client,
    LeaseLost,
    OutcomeUnknown,
    Outgoing,
    Reject,
    Retry,
    Unreachable,
    worker,
)
from django_mqlite.utils.extras import describe_extra
from tests.http.polls import wait_for_polls
from tests.http.serving import TOKEN
from tests.http.serving import Client as Wire
from tests.support.source import ROOT
from tests.support.waiting import PATIENCE, wait_until


@pytest.fixture
def connect():
    """Return clients that are closed after the test."""
    clients = []

    def connect(url, key=TOKEN, **options):
        clients.append(Client(url, key, **options))
        return clients[-1]

    yield connect
    for client in clients:
        client.close()


@pytest.fixture
def wire(server_of, http):
    """The wire of runbroker, to create queues and look at them."""
    return Wire(url=server_of("runbroker").url, http=http)


@pytest.fixture
def broker(wire, connect):
    return connect(wire.url)


@pytest.fixture
def queue(wire):
    return wire.queue()


def test_client_sends_limit_keys_and_debounces(wire, broker):
    queue = wire.queue(max_in_flight_per_key=1)
    burst = {"unique_key": "u", "debounce": 3_600, "debounce_max": timedelta(hours=1)}

    broker.send_many(queue, [Outgoing(data=data, limit_key="k") for data in "ab"])
    (number,) = {broker.send(queue, data, **burst) for data in "cd"}

    (received,) = broker.receive(queue, limit=5, wait=0)
    debounced = broker.get(queue, number)
    assert (received.data, received.limit_key, debounced["body"]) == ("a", "k", b"d")
    assert debounced["visible_at_ms"] == debounced["enqueued_at_ms"] + 3_600_000


class Proxy(ThreadingHTTPServer):
    """A proxy that forwards each request and loses the answers that `lost` counts by method."""

    daemon_threads = True

    def __init__(self, target, http):
        super().__init__(("127.0.0.1", 0), ProxyHandler)
        self.target = target
        self.http = http
        self.lost = Counter()
        self.seen = Counter()

    @property
    def url(self):
        return f"http://127.0.0.1:{self.server_port}"

    def handle_error(self, request, address):
        """A client that has gone is no error."""


class ProxyHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        method = self.path.rpartition("/")[2]
        body = self.rfile.read(int(self.headers["Content-Length"]))
        headers = {"Authorization": self.headers["Authorization"]}
        answer = self.server.http.post(
            self.server.target + self.path, content=body, headers=headers
        )
        self.server.seen[method] += 1
        if self.server.lost[method] > 0:
            self.server.lost[method] -= 1
            self.close_connection = True
            return
        self.send_response(answer.status_code)
        self.send_header("Content-Length", str(len(answer.content)))
        self.end_headers()
        self.wfile.write(answer.content)

    def log_message(self, *arguments):
        """Log nothing."""


@pytest.fixture
def proxy(wire):
    proxy = Proxy(wire.url, wire.http)
    Thread(target=proxy.serve_forever, args=(0.01,), daemon=True).start()
    yield proxy
    proxy.shutdown()
    proxy.server_close()


class Working:
    """A work loop in a thread."""

    def __init__(self, client, queue, handler, **options):
        self.stop = Event()
        self.error = None
        self._thread = Thread(target=self._run, args=(client, queue, handler), kwargs=options)
        self._thread.start()

    def _run(self, client, queue, handler, **options):
        try:
            client.work(queue, handler, stop=self.stop, **options)
        except Exception as error:  # noqa: BLE001 - returned to the test
            self.error = error

    def end(self):
        self.stop.set()
        self._thread.join(PATIENCE)
        assert not self._thread.is_alive()
        return self.error


@pytest.fixture(autouse=True)
def short_polls(monkeypatch):
    """Let a work loop notice `stop` soon."""
    monkeypatch.setattr("django_mqlite.client.client.POLL", 0.05)


@pytest.fixture
def frequent_renewals(monkeypatch):
    """Renew leases often, even those that are too long for a slow machine to outlast."""
    monkeypatch.setattr(worker, "LONGEST_RENEWAL", 0.05)


@pytest.fixture
def work():
    """Start work loops, and end them after the test."""
    loops = []

    def work(*arguments, **options):
        loops.append(Working(*arguments, **options))
        return loops[-1]

    yield work
    for loop in loops:
        loop.end()


# 23.1


@pytest.mark.sample
@pytest.mark.rule("23.1")
def test_message_is_sent_received_and_settled(server, http, connect):
    queue = Wire(url=server.url, http=http).queue(lock_duration_ms=3_600_000)
    client = connect(server.url)

    id = client.send(
        queue,
        {"order": 17, "text": "é"},
        message_id="m",
        subject="placed",
        properties={"country": "de"},
        correlation_id="c",
        reply_to="r",
    )
    (message,) = client.receive(queue, wait=0)

    assert (message.id, message.data) == (id, {"order": 17, "text": "é"})
    assert (message.message_id, message.subject) == ("m", "placed")
    assert (message.correlation_id, message.reply_to) == ("c", "r")
    assert message.properties == {"country": "de"}
    assert (message.delivery_count, message.content_type) == (1, "application/json")
    assert 3_000_000 < message.lease_ms < 4_000_000
    assert message.lock_token not in repr(message)
    assert message.renew() > message.enqueued_at
    message.complete()
    message.complete()  # a repeated request is safe
    assert client.stats(queue)["total"] == 0


@pytest.mark.rule("23.1")
def test_settles_end_the_delivery(broker, queue):
    broker.send_many(queue, [Outgoing(data=number) for number in range(4)])
    abandoned, rejected, deferred, lost = broker.receive(queue, limit=4, wait=0)

    abandoned.abandon(delay=3_600)
    rejected.reject("Never", "because")
    deferred.defer()
    lost.complete()
    with pytest.raises(LeaseLost):
        lost.abandon()

    counts = broker.stats(queue)
    assert (counts["scheduled"], counts["dead_lettered"], counts["deferred"]) == (1, 1, 1)


@pytest.mark.rule("23.1")
@pytest.mark.parametrize(
    ("data", "content_type"),
    [(b"\x00\xff", ""), ("text", ""), ([1, None], ""), ("<a/>", "text/xml")],
)
def test_data_arrives_as_it_was_sent(broker, queue, data, content_type):
    broker.send(queue, data, content_type=content_type)

    (message,) = broker.receive(queue, wait=0)

    assert message.data == data


@pytest.mark.rule("23.1")
def test_scheduled_message_waits_and_can_be_cancelled(broker, queue):
    id = broker.send(queue, 1, delay=3_600, ttl=60)

    assert broker.receive(queue, wait=0) == []
    assert broker.cancel(queue, id)
    assert not broker.cancel(queue, id)
    with pytest.raises(ValueError, match="either delay or visible_at"):
        broker.send(queue, 1, delay=1, visible_at=object())


@pytest.mark.rule("23.1")
def test_messages_have_options_of_their_own(broker, queue):
    at = datetime.now(UTC) + timedelta(hours=1)
    low, high, later, limited = broker.send_many(
        queue,
        [
            Outgoing(data="low"),
            Outgoing(data="high", priority=5),
            Outgoing(data="later", visible_at=at),
            Outgoing(data="limited", unique_key="k", max_delivery_count=1, ttl=60, delay=60),
        ],
    )

    assert broker.send(queue, "again", unique_key="k") == limited
    assert [m.id for m in broker.receive(queue, limit=9, wait=0)] == [high, low]
    stored = broker.get(queue, later)
    assert (stored["state"], stored["body"]) == ("scheduled", b"later")
    assert stored["visible_at_ms"] == int(at.timestamp() * 1000)
    stored = broker.get(queue, limited)
    assert (stored["unique_key"], stored["max_delivery_count"]) == ("k", 1)
    assert stored["expires_at_ms"] - stored["visible_at_ms"] == 60_000


@pytest.mark.rule("23.1")
def test_batches_are_settled_and_leases_extended(broker, queue):
    broker.send_many(queue, [Outgoing(data=number) for number in range(5)])
    first, second, third, fourth, lost = broker.receive(queue, limit=5, wait=0)
    lost.complete()

    assert broker.complete_many([first]) == [True]
    assert broker.abandon_many([second, lost], backoff=True, error="offline") == [True, False]
    assert broker.reject_many([third], "Never") == [True]
    assert fourth.renew(3_600) - datetime.now(UTC) > timedelta(minutes=50)
    assert fourth.lease_ms > 3_000_000
    assert broker.renew_many([fourth, lost]) == [True, False]

    (failure,) = broker.get(queue, second.id)["failures"]
    assert failure["message"] == "offline"
    assert broker.why(queue, fourth.id)["code"] == "leased"
    with pytest.raises(LeaseLost):
        lost.abandon()
    assert broker.complete_many([]) == []


@pytest.mark.rule("23.5")
def test_queues_topics_and_messages_are_administered(broker, wire):
    topic, name = wire.new_name("t"), wire.new_name("s")
    broker.subscribe(topic, name, 'subject == "a"')
    broker.create_queue(name, kind="subscription", lock_duration_ms=60_000)
    first, second, third = (broker.send(topic, n, subject="a") for n in range(3))

    assert broker.pause(name)
    assert not broker.pause(name)
    assert broker.receive(name, wait=0) == []
    assert broker.resume(name)
    assert [document["seq_number"] for document in broker.peek(name)] == [first, second, third]
    assert broker.discard(name, first)
    assert not broker.discard(name, first)
    (message,) = broker.receive(name, wait=0)
    message.defer()
    assert broker.activate(name, second)
    assert not broker.activate(name, second)
    (message,) = broker.receive(name, wait=0)
    message.defer()
    (message,) = broker.receive_deferred(name, [second])
    message.complete()
    assert broker.discard_queue(name, state="active") == 1
    assert broker.redrive(name, limit=1, reason="Discarded") == 1
    assert broker.purge(name) == 1
    assert broker.stats(name)["active"] == 1
    with pytest.raises(BrokerError, match="unsubscribe"):
        broker.delete_queue(name, everything=True)
    assert broker.unsubscribe(name)
    assert not broker.unsubscribe(name)

    queue = wire.queue()
    broker.send(queue, 1)
    with pytest.raises(BrokerError, match="failed_precondition"):
        broker.delete_queue(queue)
    assert broker.delete_queue(queue, everything=True)
    assert not broker.delete_queue(queue)


@pytest.mark.rule("23.1")
def test_refusal_is_an_error_with_its_code(broker, wire, connect):
    with pytest.raises(BrokerError, match=r"\(not_found, 404\)") as refused:
        broker.send("missing", 1)
    with pytest.raises(BrokerError) as denied:
        connect(wire.url, "mqk_wrong").send("missing", 1)

    assert (refused.value.code, refused.value.status) == ("not_found", 404)
    assert denied.value.code == "unauthenticated"
    assert "mqk_wrong" not in str(denied.value)


@pytest.mark.rule("23.1")
@pytest.mark.parametrize("url", ["", "broker:6754", "mqlite://broker"])
def test_address_that_is_no_url_is_refused(url, monkeypatch):
    monkeypatch.delenv("MQLITE_ENDPOINT", raising=False)
    with pytest.raises(ValueError, match="Invalid address of a broker"):
        Client(url)


@pytest.mark.rule("23.1")
def test_address_and_key_are_read_from_the_environment(wire, queue, monkeypatch):
    monkeypatch.setenv("MQLITE_ENDPOINT", wire.url)
    monkeypatch.setenv("MQLITE_TOKEN", TOKEN)

    with Client() as client:
        assert client.send(queue, 1) > 0


# 23.2


@pytest.mark.rule("23.2")
def test_message_whose_answer_was_lost_is_received_again(proxy, connect, queue):
    client = connect(proxy.url)
    client.send(queue, "once")
    proxy.lost["Receive"] = 1

    (message,) = client.receive(queue, wait=0)

    assert proxy.seen["Receive"] == 2
    assert (message.data, message.delivery_count) == ("once", 1)
    message.complete()


@pytest.mark.rule("23.2")
@pytest.mark.parametrize(
    ("operation", "method"),
    [
        ("complete", "Complete"),
        ("abandon", "AbandonBatch"),
        ("defer", "Defer"),
        ("renew", "Extend"),
    ],
)
def test_settle_whose_answer_was_lost_is_repeated(proxy, connect, queue, operation, method):
    client = connect(proxy.url)
    client.send(queue, 1)
    (message,) = client.receive(queue, wait=0)
    proxy.lost[method] = 2

    getattr(message, operation)()

    assert proxy.seen[method] == 3


@pytest.mark.rule("23.2")
def test_send_whose_answer_was_lost_is_repeated_only_with_a_message_id(proxy, connect, wire):
    queue = wire.queue(dedup_window_ms=600_000)
    client = connect(proxy.url)
    proxy.lost["Send"] = 1
    with pytest.raises(OutcomeUnknown):
        client.send(queue, 1)
    assert proxy.seen["Send"] == 1
    proxy.lost["Send"] = 1

    id = client.send(queue, 2, message_id="once")

    assert proxy.seen["Send"] == 3
    assert client.send(queue, 2, message_id="once") == id
    assert client.stats(queue)["total"] == 2


@pytest.mark.rule("23.2")
def test_broker_that_does_not_run_is_unreachable(connect):
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))  # reserves a port on which nothing listens
        url = f"http://127.0.0.1:{unused.getsockname()[1]}"
        client = connect(url, retry_for=0.3)

        for call in (lambda: client.send("jobs", 1), lambda: client.receive("jobs")):
            with pytest.raises(Unreachable, match=f"{url} cannot be reached"):
                call()


# 23.3


@pytest.mark.rule("23.3")
def test_receive_waits_for_a_message(broker, queue, server_of):
    with ThreadPoolExecutor(1) as threads:
        waiting = threads.submit(broker.receive, queue, wait=PATIENCE)
        wait_for_polls(server_of("runbroker"), queue)

        broker.send(queue, "late")

        (message,) = waiting.result(PATIENCE)
    assert message.data == "late"


@pytest.mark.rule("23.3")
def test_work_settles_by_the_result_of_the_handler(broker, queue, work, caplog, file):
    file.queue(queue, backoff_base=0)
    seen, failures = [], []

    def handle(message):
        seen.append(message.data)
        if message.data == "reject":
            raise Reject("Never")
        if message.data == "retry":
            raise Retry(delay=3_600)
        if message.data == "fail" and message.delivery_count == 1:
            raise KeyError("first")
        if message.data == "fail":
            failures.extend(broker.get(queue, message.id)["failures"])

    broker.send_many(queue, [Outgoing(data=d) for d in ("ok", "reject", "retry", "fail")])
    with caplog.at_level(logging.ERROR, "django_mqlite.client"):
        loop = work(broker, queue, handle, threads=2)
        wait_until(lambda: broker.stats(queue)["total"] == 2, "the messages to be handled")
        assert loop.end() is None

    assert sorted(seen) == ["fail", "fail", "ok", "reject", "retry"]
    counts = broker.stats(queue)
    assert (counts["dead_lettered"], counts["scheduled"]) == (1, 1)
    assert [record.exc_info[0] for record in caplog.records] == [KeyError]
    assert [failure["message"] for failure in failures] == ["KeyError: 'first'"]


@pytest.mark.rule("23.3")
def test_work_retries_without_a_delay_after_the_backoff(broker, queue, work, file):
    file.queue(queue, backoff_base=3_600, backoff_max=3_600)
    counts = []

    def handle(message):
        counts.append(message.delivery_count)
        raise Retry(delay=0) if message.delivery_count == 1 else Retry()

    broker.send(queue, None)
    loop = work(broker, queue, handle)
    wait_until(lambda: broker.stats(queue)["scheduled"], "the backoff")

    assert (loop.end(), counts) == (None, [1, 2])


@pytest.mark.rule("23.3")
def test_work_renews_leases_while_handlers_run(broker, wire, work, frequent_renewals):
    queue = wire.queue(lock_duration_ms=3_600_000)
    deadlines, counts = set(), []

    def handle(message):
        def is_renewed_twice():
            deadlines.add(broker.get(queue, message.id)["locked_until_ms"])
            return len(deadlines) >= 3

        wait_until(is_renewed_twice, "two renewals")
        counts.append((message.delivery_count, message.lost))

    broker.send(queue, 1)
    loop = work(broker, queue, handle)
    wait_until(lambda: broker.stats(queue)["total"] == 0, "the message to be completed")

    assert loop.end() is None
    assert counts == [(1, False)]


@pytest.mark.rule("23.3")
@pytest.mark.parametrize(
    ("leases_ms", "seconds"), [([9_000, 3_000], 1), ([3], 0.2), ([3_600_000], 60)]
)
def test_work_renews_after_a_third_of_the_shortest_lease(leases_ms, seconds):
    loop = worker.Worker(print, receive=list, threads=2, stop=Event())
    loop._held = {Mock(lease_ms=lease_ms, lost=False) for lease_ms in leases_ms}

    assert loop._pause() == seconds


@pytest.mark.rule("23.3")
@pytest.mark.exhaustive
def test_handler_outlasts_two_short_leases_in_real_time(broker, wire, work):
    queue = wire.queue(lock_duration_ms=3_000)
    go_on, counts = Event(), []

    def handle(message):
        assert go_on.wait(PATIENCE)
        counts.append((message.delivery_count, message.lost))

    broker.send(queue, 1)
    loop = work(broker, queue, handle)
    wait_until(lambda: broker.stats(queue)["locked"] == 1, "the message to be received")
    deadline = time.monotonic() + 6.5
    wait_until(lambda: time.monotonic() > deadline, "two leases to pass")
    go_on.set()
    wait_until(lambda: broker.stats(queue)["total"] == 0, "the message to be completed")

    assert loop.end() is None
    assert counts == [(1, False)]


@pytest.mark.rule("23.3")
def test_work_notices_a_lost_lease(broker, wire, work, frequent_renewals):
    queue = wire.queue(lock_duration_ms=3_600_000)
    lost = Event()

    def handle(message):
        if message.delivery_count == 1:
            message.abandon()  # somebody else ends the lease
            wait_until(lambda: message.lost, "the loss to be noticed")
            lost.set()

    broker.send(queue, 1)
    loop = work(broker, queue, handle)
    assert lost.wait(PATIENCE)
    wait_until(lambda: broker.stats(queue)["total"] == 0, "the second delivery")

    assert loop.end() is None


@pytest.mark.rule("23.3")
def test_work_receives_no_more_than_it_has_threads(broker, queue, work):
    go_on = Event()
    broker.send_many(queue, [Outgoing(data=number) for number in range(5)])

    loop = work(broker, queue, lambda message: go_on.wait(PATIENCE), threads=2)
    wait_until(lambda: broker.stats(queue)["locked"] == 2, "two messages to be received")

    assert broker.stats(queue)["active"] == 3
    loop.stop.set()
    go_on.set()
    assert loop.end() is None
    assert broker.stats(queue)["active"] == 3


@pytest.mark.rule("23.3")
def test_work_on_a_missing_queue_ends_with_the_error(broker, work):
    loop = work(broker, "missing", lambda message: None)

    wait_until(lambda: loop.error is not None, "the error")
    assert loop.error.code == "not_found"
    with pytest.raises(ValueError, match="threads must be at least 1"):
        broker.work("missing", lambda message: None, threads=0)


@pytest.mark.rule("23.3")
def test_work_runs_beside_coroutines_in_a_thread(broker, queue):
    handled, stop = [], Event()

    async def main():
        loop = asyncio.create_task(asyncio.to_thread(broker.work, queue, handled.append, stop=stop))
        await asyncio.to_thread(broker.send, queue, 1)
        await asyncio.to_thread(
            wait_until, lambda: broker.stats(queue)["total"] == 0, "the message to be completed"
        )
        stop.set()
        await loop

    asyncio.run(main())

    assert [message.data for message in handled] == [1]


# 23.4


@pytest.mark.rule("23.4")
def test_client_sends_and_works_without_importing_django(wire, queue):
    code = (
        "import sys, threading; from django_mqlite.client import Client;"
        "client, stop = Client(*sys.argv[1:3]), threading.Event();"
        "client.send(sys.argv[3], {'order': 17}, delay=0);"
        "client.work(sys.argv[3], lambda message: (print(message.data), stop.set()), stop=stop);"
        "print([name for name in ('django', 'asgiref') if name in sys.modules])"
    )

    done = subprocess.run(
        [sys.executable, "-c", code, wire.url, TOKEN, queue],
        cwd=ROOT,
        env={"PATH": ""},
        check=False,
        capture_output=True,
        text=True,
        timeout=PATIENCE,
    )

    assert done.stdout.splitlines() == ["{'order': 17}", "[]"], done.stderr


@pytest.mark.rule("23.4")
def test_client_needs_no_django_settings(subprocesses):
    code = (
        "import sys, django_mqlite.client; from django.conf import settings;"
        "sys.exit(settings.configured or 'django.db.models' in sys.modules)"
    )

    done = subprocess.run(
        [sys.executable, "-c", code], cwd=ROOT, env={"PATH": ""}, check=False, capture_output=True
    )

    assert done.returncode == 0, done.stderr


@pytest.mark.rule("23.4")
def test_client_without_its_library_says_what_to_install(subprocesses):
    code = "import sys; sys.modules['urllib3'] = None; import django_mqlite.client"

    done = subprocess.run(
        [sys.executable, "-c", code], cwd=ROOT, check=False, capture_output=True, text=True
    )

    assert describe_extra("client") in done.stderr


def test_error_for_an_address_with_a_token_omits_the_token():
    with pytest.raises(ValueError, match="of a broker 'host:6754'"):
        Client("mqlite://secret@host:6754")
