"""Children never read from a connection that a module has opened at import."""

from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest

from tests.celery.workers.project import notes
from tests.support import workers
from tests.support.waiting import wait_until

from . import connected
from .conftest import pools

pytestmark = pytest.mark.new_interpreter


class Files(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        body = f"{self.path.rpartition('/')[2]} {self.client_address[1]}"
        self.wfile.write(f"HTTP/1.1 200 OK\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())


@pytest.fixture
def start(pool, monkeypatch):
    monkeypatch.setattr(workers, "SETTINGS", "tests.pools.connected_settings")
    with ThreadingHTTPServer(("127.0.0.1", 0), Files) as stub:
        Thread(target=stub.serve_forever, args=[0.01], daemon=True).start()
        yield lambda kind, *flags, **options: pool.start(
            *flags, **options, MQLITE_TEST_CLIENT=f"{kind} {stub.server_port}"
        )
        stub.shutdown()


def assert_each_child_has_its_own_connection(pool):
    is_celery = pool.name.startswith("celery")
    enqueue = connected.fetch_file_in_celery.delay if is_celery else connected.fetch_file.enqueue
    enqueue("a")
    wait_until(notes, "the first reply")
    enqueue("b")
    pool.database.wait_empty()

    asked, answered, ports, pids = zip(*map(str.split, notes()), strict=True)
    assert asked == answered
    assert len(set(ports)) == len(set(pids)) == 2


def are_forked(worker):
    return {child.ppid() for child in worker.children} != {worker.pid}


@pools("children", rarely=["processes"])
def test_project_with_a_connected_socket_gets_spawned_children(pool, start):
    worker = start("raw")

    assert_each_child_has_its_own_connection(pool)

    assert not are_forked(worker)
    assert "a module has connected to 127.0.0.1:" in worker.output


@pools("celery prefork", rarely=["children"])
@pytest.mark.parametrize("kind", ["harmless", pytest.param("boto3", marks=pytest.mark.exhaustive)])
def test_forked_children_reconnect_their_http_clients(pool, start, kind):
    worker = start(kind)

    assert_each_child_has_its_own_connection(pool)

    assert are_forked(worker)
    assert "at import" not in worker.output


@pools("celery prefork")
def test_celery_worker_closes_other_connections_in_its_children(pool, start):
    worker = start("httpx")

    assert_each_child_has_its_own_connection(pool)

    assert "which was opened at import, is closed in the children" in worker.output


@pools(rarely=["celery prefork"])
def test_only_child_of_celery_worker_keeps_the_connection(pool, start):
    worker = start("raw", "-c1", starts=1)

    connected.fetch_file_in_celery.delay("a")

    wait_until(notes, "the reply")
    assert notes()[0].startswith("a a ")
    assert "at import" not in worker.output
