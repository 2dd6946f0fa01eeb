"""Spare and persistent connections, in the Quick start's project on real servers."""

import shutil
import signal
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from threading import Event
from uuid import uuid4

import psutil
import pytest

from tests.support.quick_start import new_project
from tests.support.shop import answers
from tests.support.systems import posix_only
from tests.support.waiting import PATIENCE, wait_until

pytestmark = [posix_only, pytest.mark.any_database, pytest.mark.usefixtures("subprocesses")]

PERSISTENT = 'DATABASES["default"]["CONN_MAX_AGE"] = None\n'

LONG_LIVED_SPARES = "from django_mqlite.sqlite3 import spares\nspares.MAX_IDLE = 3600\n"

SERVERS = {
    "gunicorn": "python -m gunicorn shop.wsgi --bind 127.0.0.1:{}",
    "preload": "python -m gunicorn shop.wsgi --preload --config hooks.py --bind 127.0.0.1:{}",
    "threads": "python -m gunicorn shop.wsgi --preload -c hooks.py --threads 4 -b 127.0.0.1:{}",
    "sync workers": "python -m gunicorn shop.wsgi -w 3 -b 127.0.0.1:{}",
    "thread workers": "python -m gunicorn shop.wsgi -w 2 --threads 4 -b 127.0.0.1:{}",
    "preloaded workers": "python -m gunicorn shop.wsgi --preload -w 3 -b 127.0.0.1:{}",
    "uvicorn": "python -m uvicorn shop.asgi:application --port {}",
    "uvicorn workers": "python -m uvicorn shop.asgi:application --workers 2 --port {}",
    "preloaded uvicorn": (
        "python -m gunicorn shop.asgi --preload -k uvicorn.workers.UvicornWorker -b 127.0.0.1:{}"
    ),
    "runserver": "python manage.py runserver --noreload {}",
}

VIEWS = """
import time
from pathlib import Path
from django.db import connection
from django.db.backends.signals import connection_created
from django.http import HttpResponse
from shop.models import Order
from shop.tasks import place_order

opened = []
connection_created.connect(lambda connection, **_: opened.append(connection.connection), weak=False)

def order(request):
    place_order(request.GET.get("customer", "Eve"))
    return count(request)

def count(request):
    return HttpResponse(Order.objects.count())

def late_order(request):
    Path("begun").touch()
    while not Path("resume").exists():
        time.sleep(0.01)
    return order(request)

urlpatterns += [
    path("late_order", late_order),
    path("order", order),
    path("count", count),
    path("opened", lambda request: HttpResponse(len(opened))),
    path("drivers", lambda request: HttpResponse(len(set(opened)))),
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
    def serving(server, settings=PERSISTENT, *, asgi="", with_kills=False):
        with new_project(tmp_path, settings) as walk:
            walk.append("shop/urls.py", VIEWS)
            walk.append("shop/asgi.py", asgi)
            walk.append("hooks.py", HOOKS)
            if not migrated:
                walk.manage("migrate", "--run-syncdb")
                migrated["database"] = (tmp_path / "db.sqlite3").read_bytes()
            (tmp_path / "db.sqlite3").write_bytes(migrated["database"])

            def start():
                walk.leave_running(server, SERVERS[server].format(walk.port))
                wait_until(lambda: answers(walk.port), f"{server} to start")
                return psutil.Process(walk.running[server].pid)

            def kill():
                """Kill gunicorn's workers, which it replaces, or else the server."""
                if "gunicorn" in SERVERS[server]:
                    return kill_children(main)
                walk.running[server].kill()
                walk.running[server].wait()
                return start()

            main = start()
            with closing(Visitor(walk.port)) as visitor:
                try:
                    yield visitor, kill if with_kills else main
                finally:
                    kill_children(main)

    return serving


def kill_children(process):
    with suppress(psutil.NoSuchProcess):
        for child in process.children():
            child.kill()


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


def test_requests_share_a_persistent_connection(serving):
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


def stored_in_copy(directory):
    shutil.copy(directory / "db.sqlite3", directory / "copy.sqlite3")
    return stored(directory / "copy.sqlite3")


@pytest.mark.parametrize(
    ("server", "stop"),
    [
        ("gunicorn", signal.SIGTERM),
        ("uvicorn", signal.SIGTERM),
        ("uvicorn", signal.SIGINT),
        ("uvicorn workers", signal.SIGTERM),
        ("uvicorn workers", signal.SIGINT),
        ("preloaded uvicorn", signal.SIGTERM),
    ],
)
def test_requests_share_a_spare_that_is_closed_at_the_shutdown(serving, tmp_path, server, stop):
    with serving(server, settings=LONG_LIVED_SPARES) as (visitor, main):
        assert [visitor.get("order") for _ in range(10)] == list(range(1, 11))
        assert visitor.get("opened") == 10
        assert visitor.get("drivers") < 5  # a request may begin before the last one has ended

        main.send_signal(stop)
        main.wait(PATIENCE)

        assert not (tmp_path / "db.sqlite3-wal").exists()
        assert stored_in_copy(tmp_path) == (10, 10)


def test_request_that_ends_during_uvicorns_shutdown_leaves_no_spare(serving, tmp_path):
    with serving("uvicorn", settings=LONG_LIVED_SPARES) as (visitor, main):
        visitor.request("GET", "/late_order")
        wait_until((tmp_path / "begun").exists, "the request to begin")

        main.terminate()
        wait_until(lambda: not answers(visitor.port), "the shutdown to begin")
        (tmp_path / "resume").touch()
        main.wait(PATIENCE)

        assert not (tmp_path / "db.sqlite3-wal").exists()
        assert stored_in_copy(tmp_path) == (1, 1)


# As the consumers of Channels do, this application uses the database without Django's requests.
CONSUMER = """
from asgiref.sync import sync_to_async
from django.db import close_old_connections
from shop.tasks import place_order

async def application(scope, receive, send):
    assert scope["type"] == "http"
    if scope["path"] == "/order":
        await sync_to_async(lambda: (place_order("Eve"), close_old_connections()))()
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": b"1"})
"""


def test_spare_of_a_consumer_is_closed_at_uvicorns_shutdown(serving, tmp_path):
    with serving("uvicorn", settings=LONG_LIVED_SPARES, asgi=CONSUMER) as (visitor, main):
        visitor.get("order")
        assert open_databases(main)

        main.terminate()
        main.wait(PATIENCE)

        assert not (tmp_path / "db.sqlite3-wal").exists()
        assert stored_in_copy(tmp_path) == (1, 1)


def order_until(is_over, port, acknowledged):
    while not is_over.is_set():
        customer = uuid4().hex
        with suppress(OSError, HTTPException, ValueError), closing(Visitor(port)) as visitor:
            visitor.get(f"order?customer={customer}")  # a kill can cut the body off
            acknowledged.add(customer)


def order_with_kills(port, acknowledged, kill, *, times):
    is_over = Event()
    with ThreadPoolExecutor(4) as pool:
        clients = [pool.submit(order_until, is_over, port, acknowledged) for _ in range(4)]
        try:
            for _ in range(times):
                goal = len(acknowledged) + 100
                wait_until(lambda goal=goal: len(acknowledged) > goal, "orders")
                kill()
        finally:
            is_over.set()
    for client in clients:
        client.result()  # no request has failed with an error of the server


@pytest.mark.parametrize(
    "server",
    [
        "thread workers",
        *(
            pytest.param(name, marks=pytest.mark.exhaustive)
            for name in ("sync workers", "preloaded workers", "uvicorn", "runserver")
        ),
    ],
)
def test_no_order_is_lost_in_kills_and_an_idle_site_has_a_whole_file(serving, tmp_path, server):
    acknowledged = set()
    with serving(server, settings="", with_kills=True) as (visitor, kill):
        order_with_kills(visitor.port, acknowledged, kill, times=2)
        order_with_kills(visitor.port, acknowledged, lambda: None, times=1)

        # As `cp` would: without the WAL, and three seconds later at most
        def is_complete():
            with suppress(sqlite3.DatabaseError):  # copied during the checkpoint
                return acknowledged <= customers_in_copy(tmp_path)
            return False

        wait_until(is_complete, "all orders to be in the file", seconds=3)

    orders, tasks = stored(tmp_path / "db.sqlite3")
    assert orders == tasks >= len(acknowledged)


def customers_in_copy(directory):
    copy = Path(shutil.copy(directory / "db.sqlite3", directory / "copy.sqlite3"))
    with closing(sqlite3.connect(f"{copy.as_uri()}?immutable=1", uri=True)) as database:
        if database.execute("PRAGMA integrity_check").fetchall() != [("ok",)]:
            return set()
        return {customer for (customer,) in database.execute("SELECT customer FROM shop_order")}
