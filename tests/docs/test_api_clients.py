"""The manual's advice for HTTP clients, with the real libraries and a local server."""

import re
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import httpx
import pytest
import requests

from django_mqlite import task
from django_mqlite.models import Message
from django_mqlite.testing import drain
from django_mqlite.timing import epoch_ms
from tests.support.pages import python_block
from tests.support.source import ROOT
from tests.support.waiting import PATIENCE

client = None
recipe = {}
exec(python_block("retries.md", "def follow_retry_after"), recipe)


class Throttling(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"  # keeps the connection

    def do_GET(self):
        self.send_response(429)
        self.send_header("Retry-After", self.path[1:])
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *details):
        pass


@pytest.fixture
def url(make_queue, clock):
    make_queue("default")
    with ThreadingHTTPServer(("127.0.0.1", 0), Throttling) as server:
        Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


@task(backoff=recipe["follow_retry_after"])
def fetch(url):
    requests.get(url, timeout=PATIENCE).raise_for_status()


@task(max_attempts=1)
async def fetch_async(url):
    await client.get(url)


@pytest.mark.parametrize(("header", "seconds"), [("90", 90), ("tomorrow", 2)])
def test_backoff_follows_retry_after(url, clock, header, seconds):
    fetch.enqueue(url + header)

    drain("default", retries=False)

    assert epoch_ms(Message.objects.get().visible_at) == clock.ms + seconds * 1_000


def test_shared_async_client_without_kept_connections_works_in_drain(url, monkeypatch):
    (code,) = re.findall(r"`(httpx\.AsyncClient\(.+\))`", (ROOT / "docs/testing.md").read_text())
    monkeypatch.setitem(globals(), "client", eval(code, {"httpx": httpx}))
    fetch_async.enqueue(url)
    fetch_async.enqueue(url)

    assert [attempt.state for attempt in drain("default")] == ["completed"] * 2
