"""Starting, embedding and stopping the broker."""

import os
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import httpx
import pytest
from django.core.management import call_command
from django.core.management.base import CommandError

from django_mqlite.extensions import extensions, optional_apps
from django_mqlite.http.asgi import MqliteBroker
from django_mqlite.http.authentication import Keyring
from django_mqlite.http.broker import Broker
from django_mqlite.http.server import ConnectionLimits
from django_mqlite.http.server import Server as HttpServer
from django_mqlite.models import AccessKey
from django_mqlite.worker.shutdown import Shutdown
from tests.http.polls import ENDLESS_MS, wait_for_polls
from tests.http.serving import TOKEN, Client, free_port, start_server
from tests.support.source import ROOT
from tests.support.waiting import PATIENCE, wait_until


@pytest.fixture(scope="module")
def http():
    """A client that keeps no idle connections, which a server may close at any time."""
    with httpx.Client(timeout=PATIENCE, limits=httpx.Limits(max_keepalive_connections=0)) as client:
        yield client


@pytest.fixture
def start(database, tmp_path, http):
    """Start a server for one test, on a database without other reapers; return it with a client."""
    servers = []

    def start(kind, *options, **environment):
        log = tmp_path / f"{kind}-{len(servers)}.log"
        server = start_server(kind, database.name, log, *options, **environment)
        servers.append(server)
        server.wait_ready()
        return server, Client(url=server.url, http=http)

    yield start
    for server in servers:
        server.end()


# Stopping


@pytest.mark.rule("19.6")
def test_runbroker_does_not_use_uvloop_which_would_swallow_term(start, tmp_path):
    (tmp_path / "uvloop.py").write_text("raise SystemExit('uvloop was imported')")
    server, _ = start("runbroker", PYTHONPATH=str(tmp_path))

    server.terminate()

    assert server.exit_code() == 0


@pytest.mark.rule("19.6")
@pytest.mark.parametrize("kind", ["runbroker", "asgi", "wsgi"])
@pytest.mark.new_interpreter
def test_term_ends_waiting_requests_with_an_empty_answer(start, kind):
    # The signal does not reach the WSGI view, whose own limit ends the request.
    server, client = start(kind, MQLITE_TEST_WSGI_WAIT="0.5")
    request = {"queue": client.queue(), "wait_time_ms": ENDLESS_MS}
    with ThreadPoolExecutor(1) as threads:
        waiting = threads.submit(client.post, "Receive", request)
        wait_for_polls(server, request["queue"])

        server.terminate()

        response = waiting.result(PATIENCE)
    assert (response.status_code, response.content) == (200, b'{"messages":[]}\n')
    assert server.exit_code() in (0, -15)
    assert "Traceback" not in server.output


@pytest.mark.rule("19.6")
@pytest.mark.parametrize("kind", ["runbroker", "asgi", "wsgi"])
@pytest.mark.new_interpreter
def test_every_message_that_was_acknowledged_before_a_stop_is_stored(start, database, kind):
    server, client = start(kind)
    queue = client.queue()
    acknowledged = []
    enough = threading.Event()

    def send_until_it_stops():
        with httpx.Client(timeout=PATIENCE) as http:
            sender = Client(url=server.url, http=http)
            while True:
                try:
                    acknowledged.extend(sender.send(queue, b"x"))
                except httpx.TransportError, AssertionError:
                    return
                if len(acknowledged) > 100:
                    enough.set()

    senders = [threading.Thread(target=send_until_it_stops) for _ in range(4)]
    for sender in senders:
        sender.start()
    assert enough.wait(PATIENCE)
    server.terminate()
    for sender in senders:
        sender.join(PATIENCE)
    server.exit_code()

    stored = database.rows(f"SELECT id FROM mqlite_messages WHERE queue = '{queue}'")
    assert set(acknowledged) <= {id for (id,) in stored}
    assert database.is_sound()


# runbroker


@pytest.fixture
def never_listens(monkeypatch):
    """Fail the test if runbroker gets as far as opening its port."""
    for label in optional_apps():  # the workers' project lacks the apps
        monkeypatch.delitem(extensions, label)
    monkeypatch.setattr(HttpServer, "run_until_shutdown", lambda server: pytest.fail("it started"))


@pytest.mark.rule("19.7")
@pytest.mark.new_interpreter
def test_broker_without_a_valid_key_or_token_does_not_start(database, never_listens, monkeypatch):
    monkeypatch.delenv("MQLITE_TOKENS", raising=False)
    keys = AccessKey.objects.db_manager("worker")
    keys.create_key("former", send=["*"])
    keys.revoke("former")

    with pytest.raises(CommandError, match="no access key and no token"):
        call_command("runbroker", database="worker", skip_checks=True)


@pytest.mark.rule("19.7")
@pytest.mark.parametrize("host", ["0.0.0.0", "::", "example.com", "192.168.1.1"])
def test_open_broker_listens_on_loopback_only(file, never_listens, host):
    with pytest.raises(CommandError, match="loopback"):
        call_command("runbroker", "--open", host=host, database="worker", skip_checks=True)


@pytest.mark.rule("19.7")
@pytest.mark.parametrize("value", ["", " , "])
def test_tokens_without_a_token_are_refused(file, never_listens, monkeypatch, value):
    monkeypatch.setenv("MQLITE_TOKENS", value)

    with pytest.raises(CommandError, match="has no token"):
        call_command("runbroker", database="worker", skip_checks=True)


@pytest.mark.rule("19.7")
def test_open_broker_asks_for_no_token_and_allows_no_origin(start):
    _, client = start("runbroker", "--open", MQLITE_TOKENS="")

    response = client.http.post(client.path("ListQueues"), content=b"{}")

    assert response.status_code == 200
    assert "access-control-allow-origin" not in response.headers
    assert client.http.get(client.url + "/").json()["auth"] == "none"
    assert client.http.options(client.url + "/nope").status_code == 404


@pytest.mark.rule("19.7")
def test_tokens_are_read_from_a_file_too(start, tmp_path):
    path = tmp_path / "tokens"
    path.write_text("first\n\nsecond\n")
    _, client = start("runbroker", f"--tokens-file={path}")

    for token, status in (("first", 200), ("second", 200), (TOKEN, 200), ("third", 401)):
        response = client.post("ListQueues", headers={"Authorization": f"Bearer {token}"})
        assert response.status_code == status


@pytest.mark.parametrize(
    ("cors", "origin", "vary"),
    [("https://a.example", "https://a.example", "Origin"), ("off", None, None)],
)
def test_allowed_origin_is_configurable(start, cors, origin, vary):
    _, client = start("runbroker", MQLITE_CORS=cors)

    headers = client.http.get(client.url + "/healthz").headers

    assert headers.get("access-control-allow-origin") == origin
    assert headers.get("vary") == vary


@pytest.mark.rule("19.7")
def test_broker_runs_a_reaper_beside_it(start):
    _, client = start("runbroker")
    queue = client.queue(lock_duration_ms=1)
    client.send(queue)
    client.receive_one(queue)

    wait_until(lambda: client.stats(queue)["active"] == 1, "the expired lease to be released")


def test_database_error_is_an_internal_error_and_the_broker_goes_on(start, database):
    _, client = start("runbroker", "--no-reaper", MQLITE_TEST_TIMEOUT="0.1")
    queue = client.queue()

    with database.locked():
        refused = client.refused("Send", queue=queue, messages=[{}])

    assert refused == (500, "internal")
    assert client.send(queue)


# Embedding


@pytest.mark.parametrize("kind", ["asgi", "wsgi"])
def test_other_paths_go_to_the_project(server_of, http, kind):
    server = server_of(kind)

    response = http.get(f"http://127.0.0.1:{server.port}/home/")

    assert (response.status_code, response.text) == (200, "home")
    assert "access-control-allow-origin" not in response.headers


def test_waitress_serves_the_same(start):
    _, client = start("waitress")
    queue = client.queue()
    client.send(queue, b"x")

    received = client.receive_one(queue, wait_time_ms=1_000)

    assert client.settle("Complete", queue, received) == {"ok": True}
    assert client.post("Send", b"x" * 33 * 2**20).status_code == 413


@pytest.fixture
def serve(file):
    """Start a broker in a thread, with one short limit; return the function that connects to it."""
    broker = Broker(using="worker", keyring=Keyring(using="worker", is_open=True), cors="")
    running = []

    def serve(read_timeout=3_600, **limits):
        shutdown, port = Shutdown(), free_port()
        app = MqliteBroker(broker=broker, read_timeout=read_timeout)
        limits = ConnectionLimits(**{"header_seconds": 3_600, "idle_seconds": 3_600, **limits})
        server = HttpServer(app, shutdown, host="127.0.0.1", port=port, limits=limits)
        thread = threading.Thread(target=server.run_until_shutdown)
        thread.start()
        running.append((shutdown, thread))
        wait_until(lambda: server.started, "the server to start")
        return lambda: socket.create_connection(("127.0.0.1", port), timeout=PATIENCE)

    yield serve
    for shutdown, thread in running:
        shutdown.request()
        thread.join(PATIENCE)


HEALTH = b"GET /healthz HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n"


@pytest.mark.rule("19.9")
def test_connection_whose_headers_take_too_long_is_closed(serve):
    connect = serve(header_seconds=0.2)

    for half in (b"", b"POST / HTTP/1.1\r\nHost:"):
        with connect() as connection:
            connection.sendall(half)
            assert _answer_or_reset(connection) == b""

    def is_answered():  # a slow machine may miss the limit with a whole request, too
        with connect() as connection:
            connection.sendall(HEALTH)
            return _answer_or_reset(connection).startswith(b"HTTP/1.1 200")

    wait_until(is_answered, "a whole request to be answered")


@pytest.mark.rule("19.9")
def test_connection_whose_headers_are_too_large_is_closed(serve):
    connect = serve(header_bytes=100_000)

    with connect() as connection:
        connection.sendall(b"GET /healthz HTTP/1.1\r\nHost: 127.0.0.1\r\n")
        with suppress(OSError):  # the server closes while the rest is sent
            for _ in range(1_000):
                connection.sendall(b"X: " + b"x" * 1_000 + b"\r\n")
        assert _answer_or_reset(connection)[:12] in (b"", b"HTTP/1.1 400", b"HTTP/1.1 431")


def _answer_or_reset(connection):
    try:
        return connection.recv(4096)
    except ConnectionError:
        return b""


@pytest.mark.rule("19.9")
def test_idle_connection_is_closed(serve):
    connect = serve(idle_seconds=0.1)

    with connect() as connection:
        connection.sendall(HEALTH)
        received = b""
        while chunk := connection.recv(4096):
            received += chunk

    assert received.startswith(b"HTTP/1.1 200")


@pytest.mark.rule("19.9")
def test_request_that_does_not_arrive_in_time_is_refused(serve):
    connect = serve(read_timeout=0.2)

    with connect() as connection:
        connection.sendall(
            b"POST /mqlite.v1.QueueService/Stats HTTP/1.1\r\n"
            b'Host: 127.0.0.1\r\nContent-Length: 100\r\n\r\n{"queue"'
        )
        answer = b""
        while not answer.endswith(b"}\n"):
            chunk = connection.recv(4096)
            assert chunk, answer
            answer += chunk

    assert answer.startswith(b"HTTP/1.1 400")
    assert b"within 0.2 seconds" in answer


# Missing extras

MISSING = {
    "msgspec": ("[http]", ["runbroker"]),
    "msgspec+prometheus_client": ("[http]", ["runbroker"]),
    "uvicorn": ("[http]", ["runbroker"]),
    "prometheus_client": ("[metrics]", ["runbroker", "runworker", "runreaper"]),
}


@pytest.mark.rule("19.10")
@pytest.mark.parametrize(
    ("module", "command"),
    [(module, command) for module, (_, commands) in MISSING.items() for command in commands],
)
@pytest.mark.any_database
def test_command_without_its_extra_names_it(database, module, command):
    options = [] if command == "runbroker" else ["--metrics-port=9108"]
    code = (
        f"import sys, django; sys.modules |= dict.fromkeys({module.split('+')}); django.setup();"
        "from django.core.management import execute_from_command_line;"
        f"execute_from_command_line(['manage.py', {command!r}, '--skip-checks', *{options}])"
    )
    environment = {
        **os.environ,
        "DJANGO_SETTINGS_MODULE": "tests.http.site_settings",
        "MQLITE_TEST_DATABASE": database.name,
        "MQLITE_TOKENS": TOKEN,
    }

    done = subprocess.run(
        [sys.executable, "-c", code],
        cwd=ROOT,
        env=environment,
        check=False,
        capture_output=True,
        text=True,
        timeout=PATIENCE,
    )

    assert done.returncode != 0
    assert MISSING[module][0] in done.stderr
    assert "Traceback" not in done.stderr
