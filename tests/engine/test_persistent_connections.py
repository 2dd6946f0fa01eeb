"""The manual's persistent connections on SQLite, in the Quick start's project on real servers."""

import shutil
import signal
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection

import psutil
import pytest

from tests.support.pages import python_block
from tests.support.quick_start import new_project
from tests.support.shop import answers
from tests.support.systems import posix_only
from tests.support.waiting import PATIENCE, wait_until

pytestmark = [posix_only, pytest.mark.any_database, pytest.mark.usefixtures("subprocesses")]

PERSISTENT = python_block("sqlite.md", "CONN_MAX_AGE")

SERVERS = {
    "gunicorn": "python -m gunicorn shop.wsgi --bind 127.0.0.1:{}",
    "preload": "python -m gunicorn shop.wsgi --preload --config hooks.py --bind 127.0.0.1:{}",
    "threads": "python -m gunicorn shop.wsgi --preload -c hooks.py --threads 4 -b 127.0.0.1:{}",
    "uvicorn": "python -m uvicorn shop.asgi:application --port {}",
    "runserver": "python manage.py runserver --noreload {}",
}

VIEWS = """
from django.db import connection
from django.db.backends.signals import connection_created
from django.http import HttpResponse
from shop.models import Order
from shop.tasks import place_order

opened = []
connection_created.connect(lambda **_: opened.append(1), weak=False)

def order(request):
    place_order("Eve")
    return count(request)

def count(request):
    return HttpResponse(Order.objects.count())

urlpatterns += [
    path("order", order),
    path("count", count),
    path("opened", lambda request: HttpResponse(len(opened))),
]
"""

# The main process forks with an open connection, and closes it on USR1.
HOOKS = """
import signal
from pathlib import Path
from django.db import connection

def when_ready(server):
    connection.ensure_connection()
    signal.signal(signal.SIGUSR1, lambda *_: (connection.close(), Path("closed").touch()))
"""


@pytest.fixture(scope="module")
def migrated():
    """The files of the first test's project, which the others copy."""
    return {}


@pytest.fixture
def serving(tmp_path, migrated):
    @contextmanager
    def serving(server, settings=PERSISTENT):
        with new_project(tmp_path, settings) as walk:
            walk.append("shop/urls.py", VIEWS)
            walk.append("hooks.py", HOOKS)
            if not migrated:
                walk.manage("migrate", "--run-syncdb")
                migrated["database"] = (tmp_path / "db.sqlite3").read_bytes()
            (tmp_path / "db.sqlite3").write_bytes(migrated["database"])
            walk.leave_running(server, SERVERS[server].format(walk.port))
            wait_until(lambda: answers(walk.port), f"{server} to start")
            main = psutil.Process(walk.running[server].pid)
            with closing(Visitor(walk.port)) as visitor:
                try:
                    yield visitor, main
                finally:
                    for child in main.children():
                        child.kill()

    return serving


class Visitor(HTTPConnection):
    """A browser, which keeps its connection if the server does."""

    def __init__(self, port):
        super().__init__("127.0.0.1", port, timeout=PATIENCE)

    def get(self, view):
        self.request("GET", f"/{view}")
        response = self.getresponse()
        body = response.read()
        assert response.status == 200, body[:1000]
        return int(body)


def stored(path):
    """Return the numbers of orders and of their tasks."""
    with closing(sqlite3.connect(path)) as database:
        return database.execute(
            "SELECT (SELECT count(*) FROM shop_order), (SELECT count(*) FROM mqlite_messages)"
        ).fetchone()


def open_databases(process):
    return [file for file in process.open_files() if file.path.endswith("db.sqlite3-wal")]


def test_requests_share_one_connection(serving):
    with serving("gunicorn") as (visitor, _):
        assert [visitor.get("order") for _ in range(3)] == [1, 2, 3]

        assert visitor.get("opened") == 1


def test_preloaded_process_keeps_the_wal_after_its_parent_has_closed(serving, tmp_path):
    with serving("preload") as (visitor, main):
        visitor.get("order")
        main.send_signal(signal.SIGUSR1)
        wait_until((tmp_path / "closed").exists, "the main process to close its connection")

        assert (tmp_path / "db.sqlite3-wal").exists()
        assert visitor.get("order") == 2

    assert stored(tmp_path / "db.sqlite3") == (2, 2)


def order_in_parallel(port):
    def order(_):
        with closing(Visitor(port)) as visitor:
            visitor.get("order")

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(order, range(20)))


def test_threads_of_a_preloaded_process_commit_beside_another_program(serving, tmp_path):
    with serving("threads") as (visitor, _):
        for orders in (20, 40):
            order_in_parallel(visitor.port)

            assert stored(tmp_path / "db.sqlite3") == (orders, orders)


@pytest.mark.parametrize("server", ["uvicorn", "runserver"])
def test_connections_end_with_the_threads_of_a_server(serving, tmp_path, server):
    with serving(server) as (visitor, main):
        order_in_parallel(visitor.port)

        wait_until(lambda: not open_databases(main), "the connections to be closed")

    assert stored(tmp_path / "db.sqlite3") == (20, 20)


def test_next_request_uses_a_restored_file(serving, tmp_path, migrated):
    with serving("gunicorn") as (visitor, _):
        visitor.get("order")
        restore(tmp_path, migrated["database"])

        assert [visitor.get("count"), visitor.get("order")] == [0, 1]

    assert stored(tmp_path / "db.sqlite3") == (1, 1)


def restore(directory, content):
    for suffix in ("", "-wal", "-shm"):
        (directory / f"db.sqlite3{suffix}").unlink()
    (directory / "db.sqlite3").write_bytes(content)


def test_quick_start_leaves_a_complete_file_between_requests(serving, tmp_path):
    """A persistent connection would keep the order in the WAL, so the Quick start has none."""
    with serving("gunicorn", settings="") as (visitor, _):
        visitor.get("order")
        visitor.get("opened")  # the first request has ended

        shutil.copy(tmp_path / "db.sqlite3", tmp_path / "copy.sqlite3")

    assert stored(tmp_path / "copy.sqlite3") == (1, 1)
