"""The Python client behind a gateway that fails: it repeats no harm and reports nothing false."""

import socket
import ssl
import subprocess
import time
from collections import Counter, defaultdict
from contextlib import closing
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Thread
from types import SimpleNamespace
from typing import NamedTuple

import httpx
import pytest

from django_mqlite.client import (
    BrokerError,
    Client,
    OutcomeUnknown,
    Outgoing,
    Unreachable,
    messages,
    transport,
    worker,
)
from tests.http.serving import TOKEN
from tests.http.serving import Client as Wire
from tests.http.test_client import Working
from tests.support.waiting import PATIENCE, wait_until

pytestmark = [pytest.mark.rule("23.2"), pytest.mark.any_database]

HOUR_MS = 3_600_000


class Fault(NamedTuple):
    """The answer of a gateway in place of the broker's. Without a status, it disconnects."""

    status: int | None = None
    body: bytes = b"<html>Sorry</html>"
    is_forwarded: bool = True
    retry_after: str = ""


LOST = Fault()
TOO_MANY = Fault(429, is_forwarded=False)
UNCERTAIN = {
    "lost": LOST,
    "500": Fault(500, b'{"code": "internal", "message": "The database failed."}'),
    "502": Fault(502),
    "504": Fault(504),
    "524": Fault(524),
    "html": Fault(200),
    "other-json": Fault(200, b'{"status": "queued"}'),
}
each_uncertain_fault = pytest.mark.parametrize("fault", UNCERTAIN.values(), ids=UNCERTAIN)


class Gateway(ThreadingHTTPServer):
    """A reverse proxy that answers each procedure with its `faults` first."""

    daemon_threads = True

    def __init__(self, wire):
        super().__init__(("127.0.0.1", 0), GatewayHandler)
        self.wire = wire
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.faults = defaultdict(list)
        self.seen = Counter()
        self.tls = None
        self.dropped_handshakes = 0

    def finish_request(self, request, address):
        if self.dropped_handshakes:
            self.dropped_handshakes -= 1
            request.recv(65_536)
            return
        with self.tls.wrap_socket(request, server_side=True) if self.tls else request as connection:
            super().finish_request(connection, address)

    def handle_error(self, request, address):
        """A client that has gone is no error."""


class GatewayHandler(BaseHTTPRequestHandler):
    def do_POST(self):
        method, wire = self.path.rpartition("/")[2], self.server.wire
        request = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.seen[method] += 1
        faults = self.server.faults[method]
        fault = faults.pop(0) if faults else None
        if fault is None or fault.is_forwarded:
            answer = wire.http.post(wire.url + self.path, content=request, headers=wire.headers)
            fault = fault or Fault(answer.status_code, answer.content)
        if fault.status is None:
            socket.socket.sendall(self.connection, fault.body * bool(self.server.tls))  # not TLS
            return
        self.send_response(fault.status)
        self.send_header("Retry-After", fault.retry_after)
        self.end_headers()
        self.wfile.write(fault.body)

    def log_message(self, *arguments):
        """Log nothing."""


class ClientClock:
    """The module `time` of the client. Its monotonic clock moves only when somebody sleeps."""

    time = staticmethod(time.time)

    def __init__(self):
        self.seconds = 0.0

    def monotonic(self):
        return self.seconds

    def sleep(self, seconds):
        self.seconds += seconds


@pytest.fixture
def client_clock(monkeypatch):
    clock = ClientClock()
    monkeypatch.setattr(transport, "time", clock)
    monkeypatch.setattr(messages, "time", clock, raising=False)
    monkeypatch.setattr("django_mqlite.client.client.POLL", 0.05)
    return clock


@pytest.fixture
def wire(in_process):
    return Wire(url=in_process.url, http=httpx.Client(transport=in_process))


@pytest.fixture
def queue(wire):
    return wire.queue(lock_duration_ms=HOUR_MS)


@pytest.fixture
def gateway(wire):
    with Gateway(wire) as gateway:
        Thread(target=gateway.serve_forever, args=(0.01,), daemon=True).start()
        yield gateway
        gateway.shutdown()


@pytest.fixture
def broker(gateway, client_clock):
    with Client(gateway.url, TOKEN) as client:
        yield client


# Calls that must not be repeated


@pytest.mark.parametrize(
    ("call", "method", "state"),
    [
        ("purge", "Purge", "dead_lettered"),
        ("redrive", "Redrive", "dead_lettered"),
        ("discard_queue", "DiscardQueue", "active"),
    ],
)
def test_call_with_a_limit_takes_no_more_after_lost_answers(
    broker, gateway, queue, call, method, state
):
    broker.send_many(queue, [Outgoing(data=number) for number in range(20)])
    if state == "dead_lettered":
        broker.discard_queue(queue)
    gateway.faults[method] = [LOST, LOST]

    with pytest.raises(OutcomeUnknown, match=method):
        getattr(broker, call)(
            queue, limit=5, **{"reason": "Discarded"} if call == "redrive" else {}
        )

    assert broker.stats(queue)[state] == 15


@pytest.mark.parametrize(
    ("call", "method", "arguments"),
    [
        ("cancel", "Cancel", [1]),
        ("discard", "Discard", [1]),
        ("activate", "Activate", [1]),
        ("receive_deferred", "ReceiveDeferred", [[1]]),
        ("delete_queue", "DeleteQueue", []),
        ("unsubscribe", "Unsubscribe", []),
    ],
)
def test_call_whose_answer_was_lost_does_not_report_that_nothing_was_found(
    broker, gateway, queue, call, method, arguments
):
    gateway.faults[method] = [LOST]

    with pytest.raises(OutcomeUnknown):
        getattr(broker, call)(queue, *arguments)

    assert gateway.seen[method] == 1


@each_uncertain_fault
def test_send_without_an_answer_of_the_broker_has_an_unknown_outcome(broker, gateway, queue, fault):
    gateway.faults["Send"] = [fault]

    with pytest.raises(OutcomeUnknown) as unknown:
        broker.send(queue, 1)

    assert "refused" not in str(unknown.value)
    assert broker.stats(queue)["total"] == 1


def test_wrong_address_is_not_reported_as_a_missing_message(gateway, queue):
    with Client(f"{gateway.url}/wrong", TOKEN) as client, pytest.raises(BrokerError, match="path"):
        client.cancel(queue, 1)


# Calls that are repeated


@each_uncertain_fault
def test_settle_succeeds_only_with_an_answer_of_the_broker(broker, gateway, queue, fault):
    broker.send(queue, 1)
    (message,) = broker.receive(queue, wait=0)
    gateway.faults["Complete"] = [fault._replace(is_forwarded=False)]

    message.complete()

    assert broker.stats(queue)["total"] == 0


@pytest.mark.parametrize("fault", [Fault(200), Fault(502), TOO_MANY], ids=["200", "502", "429"])
def test_gateway_that_never_reaches_the_broker_is_unreachable(broker, gateway, client_clock, fault):
    gateway.faults["CreateQueue"] = [fault._replace(is_forwarded=False)] * 100

    with pytest.raises(Unreachable, match=f"status {fault.status}"):
        broker.create_queue("never")

    assert 50 < client_clock.seconds <= 60


def test_refusal_of_a_gateway_is_raised_at_once(broker, gateway, queue):
    gateway.faults["Send"] = [Fault(413, is_forwarded=False)]

    with pytest.raises(BrokerError, match="not an answer of the broker") as refused:
        broker.send(queue, 1)

    assert refused.value.status == 413


@pytest.mark.parametrize(("retry_after", "least", "most"), [("7", 7, 7), ("soon", 0.05, 0.1)])
def test_send_that_is_rate_limited_waits_and_is_stored_once(
    broker, gateway, queue, client_clock, retry_after, least, most
):
    gateway.faults["Send"] = [TOO_MANY._replace(retry_after=retry_after)]

    broker.send(queue, 1)

    assert least <= client_clock.seconds <= most
    assert broker.stats(queue)["total"] == 1


def work_one_message(client, wire, queue):
    """Run work() until it has completed one message, and return its error."""
    wire.send(queue)
    loop = Working(client, queue, lambda message: None)
    try:
        wait_until(lambda: loop.error or not wire.stats(queue)["total"], "the completion")
    finally:
        error = loop.end()
    return error


def test_work_outlasts_a_rate_limit(broker, gateway, wire, queue):
    gateway.faults["Receive"] = [TOO_MANY, Fault(408, is_forwarded=False), Fault(200)]
    gateway.faults["Complete"] = [TOO_MANY]

    assert work_one_message(broker, wire, queue) is None


# TLS


@pytest.fixture(scope="module")
def certificate(subprocesses, tmp_path_factory):
    """A file with a key and a self-signed certificate for 127.0.0.1."""
    path = tmp_path_factory.mktemp("tls") / "gateway.pem"
    options = "-x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=gateway"
    command = ["openssl", "req", *options.split(), "-addext", "subjectAltName=IP:127.0.0.1"]
    subprocess.run([*command, "-keyout", path, "-out", path], check=True, capture_output=True)
    return path


@pytest.fixture
def tls_broker(gateway, certificate, client_clock, monkeypatch):
    gateway.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    gateway.tls.load_cert_chain(certificate)
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
    with closing(Client(gateway.url.replace("http:", "https:"), TOKEN)) as client:
        yield client


def test_work_outlasts_dropped_tls_handshakes(tls_broker, gateway, wire, queue):
    gateway.dropped_handshakes = 3

    assert work_one_message(tls_broker, wire, queue) is None


def test_send_is_repeated_after_a_dropped_tls_handshake(tls_broker, gateway, queue):
    gateway.dropped_handshakes = 3

    tls_broker.send(queue, 1)

    assert tls_broker.stats(queue)["total"] == 1


def test_tls_error_after_a_send_has_an_unknown_outcome(tls_broker, gateway, queue):
    gateway.faults["Send"] = [LOST]

    with pytest.raises(OutcomeUnknown, match="SSL"):
        tls_broker.send(queue, 1)

    assert tls_broker.stats(queue)["total"] == 1


def test_unknown_certificate_is_refused_at_once(tls_broker, queue, client_clock, monkeypatch):
    monkeypatch.delenv("SSL_CERT_FILE")

    with pytest.raises(Unreachable, match="certificate was not accepted"):
        tls_broker.send(queue, 1)

    assert client_clock.seconds == 0


# Leases


@pytest.mark.parametrize(
    ("ahead", "waited", "stamped_after"),
    [(0, 15, 0), (0, 15, 15), (0, 0, 0), (60, 0, 0), (-60, 0, 0), (-60, 15, 0), (60, 15, 15)],
)
def test_long_poll_is_not_taken_for_a_difference_of_clocks(
    monkeypatch, ahead, waited, stamped_after
):
    sent_at = 1_800_000_000
    monkeypatch.setattr(transport, "time", SimpleNamespace(time=lambda: sent_at + waited))
    connection = transport.Transport("http://127.0.0.1:1", "", retry_for=0, connections=1)

    connection._read_clock(formatdate(sent_at + stamped_after + ahead, usegmt=True), sent_at)

    assert connection.now_ms() / 1_000 == pytest.approx(sent_at + waited + ahead, abs=1)


def test_program_can_mark_a_message_as_lost(broker, queue):
    broker.send(queue, 1)
    (message,) = broker.receive(queue, wait=0)

    message.lost = True

    assert message.lost


@pytest.mark.rule("23.3")
@pytest.mark.parametrize("renew", [messages.Received.renew, lambda one: Client.renew_many([one])])
def test_message_is_lost_at_the_deadline_of_its_last_renewal(broker, queue, client_clock, renew):
    broker.send(queue, 1)
    (message,) = broker.receive(queue, wait=0)
    client_clock.sleep(3_000)
    renew(message)

    client_clock.sleep(3_000)
    assert not message.lost
    client_clock.sleep(700)
    assert message.lost


@pytest.mark.rule("23.3")
def test_handler_notices_the_deadline_while_renewals_fail(broker, gateway, wire, monkeypatch):
    queue = wire.queue(lock_duration_ms=300_000)
    monkeypatch.setattr(worker, "LONGEST_RENEWAL", 0.001)
    gateway.faults["RenewBatch"] = [Fault(502, is_forwarded=False, retry_after="50")] * 10_000
    noticed = Event()

    def handle(message):
        wait_until(lambda: message.lost, "the deadline")
        noticed.set()

    broker.send(queue, 1)
    loop = Working(broker, queue, handle)
    try:
        assert noticed.wait(PATIENCE)
    finally:
        loop.end()


@pytest.mark.rule("23.3")
def test_short_lease_is_renewed_in_time_beside_a_long_one(broker, queue, monkeypatch):
    monkeypatch.setattr(worker, "LONGEST_RENEWAL", 10 * PATIENCE)
    broker.send_many(queue, [Outgoing(data="long"), Outgoing(data="short")])
    long, short = broker.receive(queue, limit=2, wait=0)
    short.lease_ms = 1
    stop, is_pausing, pause = Event(), Event(), worker.Worker._pause

    def observed_pause(loop):
        seconds = pause(loop)
        is_pausing.set()
        return seconds

    def batches():
        yield [long]
        is_pausing.wait(PATIENCE)
        yield [short]

    def handle(message):
        try:
            wait_until(lambda: short.lease_ms > 1, "the renewal")
        finally:
            stop.set()

    monkeypatch.setattr(worker.Worker, "_pause", observed_pause)
    received = batches()
    worker.Worker(handle, receive=lambda limit: next(received, []), threads=2, stop=stop).run()

    assert short.lease_ms > 1
