"""Children never read from a connection that a module has opened at import."""

import socket
import socketserver
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from tempfile import TemporaryDirectory
from threading import Thread

import pytest

from tests.celery.workers.project import notes
from tests.support import workers
from tests.support.waiting import PATIENCE, wait_until

from . import connected
from .conftest import pools

pytestmark = pytest.mark.new_interpreter


class Files(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        body = f"{self.path.rpartition('/')[2]} {id(self.connection)}"
        self.wfile.write(f"HTTP/1.1 200 OK\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())


@pytest.fixture
def start(pool, monkeypatch):
    monkeypatch.setattr(workers, "SETTINGS", "tests.pools.connected_settings")
    with (
        TemporaryDirectory() as directory,  # tmp_path is too long for a socket
        ThreadingHTTPServer(("127.0.0.1", 0), Files) as tcp,
        socketserver.ThreadingUnixStreamServer(f"{directory}/files.sock", Files) as unix,
    ):
        unix.daemon_threads = True
        for stub in (tcp, unix):
            Thread(target=stub.serve_forever, args=[0.01], daemon=True).start()
        yield lambda kind, *flags, port=tcp.server_port, **options: pool.start(
            *flags, **options, MQLITE_TEST_CLIENT=f"{kind} {port} {unix.server_address}"
        )
        for stub in (tcp, unix):
            stub.shutdown()


def assert_each_child_has_its_own_connection(pool):
    is_celery = pool.name.startswith("celery")
    enqueue = connected.fetch_file_in_celery.delay if is_celery else connected.fetch_file.enqueue
    enqueue("a")
    wait_until(notes, "the first reply")
    enqueue("b")
    pool.database.wait_empty()

    asked, answered, connections, pids = zip(*map(str.split, notes()), strict=True)
    assert asked == answered
    assert len(set(connections)) == len(set(pids)) == 2


def are_forked(worker):
    return {child.ppid() for child in worker.children} != {worker.pid}


@pools("children", rarely=["processes"])
@pytest.mark.parametrize(
    ("kind", "peer"),
    [
        ("unix", "/files.sock"),
        ("urllib3", "127.0.0.1:"),
    ],
)
def test_project_with_a_connected_socket_gets_spawned_children(pool, start, kind, peer):
    worker = start(kind)

    assert_each_child_has_its_own_connection(pool)

    assert not are_forked(worker)
    assert peer in worker.output.partition("a module has connected to ")[2].split()[0]


@pools("children", rarely=["celery prefork"])
def test_caches_streams_listeners_and_datagrams_do_not_count(pool, start):
    worker = start("harmless")

    assert_each_child_has_its_own_connection(pool)

    assert are_forked(worker)
    assert "at import" not in worker.output


@pools("celery prefork")
@pytest.mark.parametrize(
    "kind",
    [
        "unix",
        "urllib3",
        pytest.param("httpx", marks=pytest.mark.exhaustive),
        pytest.param("boto3", marks=pytest.mark.exhaustive),
    ],
)
def test_celery_worker_closes_connections_in_its_children(pool, start, kind):
    worker = start(kind)

    assert_each_child_has_its_own_connection(pool)

    assert "which was opened at import, is closed in the children" in worker.output


@pools("celery prefork")
def test_only_child_does_not_get_the_reply_of_its_predecessor(pool, start):
    start("tcp", "-c1", "--max-tasks-per-child=1", starts=1)

    connected.leave_reply_unread.delay("a")
    connected.fetch_file_in_celery.delay("b")

    wait_until(notes, "the reply")
    assert notes()[0].startswith("b b ")


@pools("celery prefork")
def test_children_of_celery_worker_share_the_socket_of_a_log_handler(pool, start):
    with socket.create_server(("127.0.0.1", 0)) as syslog:
        worker = start("syslog", port=syslog.getsockname()[1])

        connected.log.delay("from a child")

        with syslog.accept()[0] as stream:
            stream.settimeout(PATIENCE)
            assert b"from a child" in stream.recv(1_000)
    assert "at import" not in worker.output
