"""Clients that offer an upgrade to HTTP/2, as Java's HttpClient does, are served with HTTP/1.1."""

import json
import re
import shutil
import socket
import subprocess
from threading import Thread

import httpx
import pytest

from django_mqlite.http.asgi import MqliteBroker
from django_mqlite.http.authentication import Keyring
from django_mqlite.http.broker import Broker
from django_mqlite.http.server import ConnectionLimits, Server
from django_mqlite.worker.shutdown import Shutdown
from tests.http.serving import TOKEN, Client, b64, free_port, start_server
from tests.support.waiting import PATIENCE, wait_until

pytestmark = pytest.mark.rule("19.2")

SEND = "/mqlite.v1.QueueService/Send"
UPGRADE = "Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABk\r\n"
CLOSE = "Connection: close\r\n"

JAVA = """
import java.net.URI;
import java.net.http.*;

public class Send {
    public static void main(String[] arguments) throws Exception {
        var client = HttpClient.newHttpClient();
        var request = HttpRequest.newBuilder(URI.create(arguments[0]))
            .header("Authorization", "Bearer " + arguments[1])
            .POST(HttpRequest.BodyPublishers.ofString(arguments[2]))
            .build();
        for (int i = 0; i < 2; i++)
            System.out.print(client.send(request, HttpResponse.BodyHandlers.ofString()).body());
    }
}
"""


@pytest.fixture
def connection(file):
    """A connection to the server of runbroker, which runs in a thread."""
    broker = Broker(using="worker", keyring=Keyring(using="worker", is_open=True), cors="")
    shutdown, port = Shutdown(), free_port()
    limits = ConnectionLimits(header_seconds=3_600)
    server = Server(
        MqliteBroker(broker=broker), shutdown, host="127.0.0.1", port=port, limits=limits
    )
    thread = Thread(target=server.run_until_shutdown)
    thread.start()
    wait_until(lambda: server.started, "the server to start")
    with socket.create_connection(("127.0.0.1", port), timeout=PATIENCE) as connection:
        yield connection
    shutdown.request()
    thread.join(PATIENCE)


def head(headers):
    path = "/mqlite.v1.AdminService/TestFilter"
    return f"POST {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n{headers}\r\n".encode()


def statuses(connection):
    """Return the statuses of all answers until the server closes the connection."""
    with connection.makefile("rb") as stream:
        return [int(status) for status in re.findall(rb"HTTP/1.1 (\d+)", stream.read())]


@pytest.mark.parametrize(
    ("framing", "body"),
    [
        ("Content-Length: 2", b"{}"),
        ("Content-Length: 300002", b"{" + b" " * 300_000 + b"}"),
        ("Transfer-Encoding: chunked", b"1\r\n{\r\n1\r\n}\r\n0\r\n\r\n"),
    ],
    ids=["short", "long", "chunked"],
)
def test_requests_that_offer_an_upgrade_keep_their_bodies(connection, caplog, framing, body):
    for headers in (UPGRADE, "", UPGRADE, UPGRADE + CLOSE):
        connection.sendall(head(f"{headers}{framing}\r\n") + body)

    assert statuses(connection) == [200] * 4
    assert "upgrade" not in caplog.text.lower()


def test_body_may_arrive_after_the_headers_that_offer_an_upgrade(connection):
    connection.sendall(head(f"{UPGRADE}{CLOSE}Expect: 100-continue\r\nContent-Length: 2\r\n"))
    assert connection.recv(4_096).startswith(b"HTTP/1.1 100")

    connection.sendall(b"{}")

    assert statuses(connection) == [200]


def test_connect_request_is_answered(connection):
    request = f"CONNECT /nope HTTP/1.1\r\nHost: 127.0.0.1\r\n{UPGRADE}{CLOSE}\r\n"

    connection.sendall(request.encode())

    assert statuses(connection) in ([400], [404])


def test_body_that_the_server_has_dropped_is_refused_with_advice(in_process):
    client = Client(url=in_process.url, http=httpx.Client(transport=in_process))

    response = client.post("Send", b"", headers={"Upgrade": "h2c", "Content-Length": "2"})

    assert response.status_code == 400
    assert "--http h11" in response.json()["message"]


def send_with_curl(url, body, directory):
    options = ["-sS", "--http2", "-H", f"Authorization: Bearer {TOKEN}", "-d", body]
    return run("curl", *options, url, url)


def send_with_java(url, body, directory):
    (directory / "Send.java").write_text(JAVA)
    return run("java", directory / "Send.java", url, TOKEN, body)


def run(program, *arguments):
    """Return the JSON objects that the program prints."""
    if shutil.which(program) is None:
        pytest.skip(f"NOT TESTED: no {program}")
    done = subprocess.run([program, *arguments], capture_output=True, check=False, timeout=PATIENCE)
    assert done.returncode == 0, done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]


PROGRAMS = [send_with_curl, pytest.param(send_with_java, marks=pytest.mark.exhaustive)]


def check_two_sends(send, server, http, directory):
    client = Client(url=server.url, http=http)
    queue = client.queue()
    body = json.dumps({"queue": queue, "messages": [{"body": b64(b"hello")}]})

    answers = send(server.url + SEND, body, directory)

    stored = client.call("Peek", queue=queue)["messages"]
    assert answers == [{"seq_numbers": [message["seq_number"]]} for message in stored]
    assert [message["body"] for message in stored] == [b64(b"hello")] * 2


@pytest.mark.parametrize("send", PROGRAMS)
@pytest.mark.parametrize("kind", ["runbroker", "wsgi"])
def test_real_client_that_offers_an_upgrade_sends(server_of, http, tmp_path, kind, send):
    check_two_sends(send, server_of(kind), http, tmp_path)


@pytest.mark.exhaustive
@pytest.mark.parametrize("send", PROGRAMS)
def test_real_client_sends_through_uvicorn_with_h11(subprocesses, served, http, tmp_path, send):
    server = start_server("asgi", served.name, tmp_path / "log", "--http=h11")
    try:
        server.wait_ready()
        check_two_sends(send, server, http, tmp_path)
    finally:
        server.end()


def test_broker_serves_with_only_its_extra(subprocesses, served, http, tmp_path):
    (tmp_path / "httptools.py").write_text("raise ImportError")
    server = start_server("runbroker", served.name, tmp_path / "log", PYTHONPATH=str(tmp_path))
    try:
        server.wait_ready()
        check_two_sends(send_with_curl, server, http, tmp_path)
    finally:
        server.end()

    assert "upgrade" not in server.output.lower()
