"""The broker inside the test process and one server of each kind, on one database.

A test with the fixture `client` runs in process in the quick tier. Its cases on real servers are
exhaustive, unless it has the mark `every_server`.
"""

from collections.abc import Iterator

import httpx
import pytest
from django.core.management import call_command

from tests.http.in_process import IN_PROCESS, InProcess, serve_in_process
from tests.http.polls import OBSERVED, observe_polls
from tests.http.serving import KINDS, Client, Server, start_server
from tests.support.waiting import PATIENCE
from tests.support.workers import ALIAS, SERVER, WorkerDatabase, at_alias

# Otherwise these servers close an idle connection within seconds, even as a request is sent.
KEEP_ALIVE = {"runbroker": [], "asgi": ["--timeout-keep-alive=120"], "wsgi": ["--keep-alive=120"]}


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "every_server: CI also runs the test on real servers")


def pytest_itemcollected(item: pytest.Item) -> None:
    """Set the tier of a case on a real server, because a parameter cannot request a fixture."""
    if hasattr(item, "callspec") and item.callspec.params.get("endpoint") in KINDS:
        item.fixturenames = [*item.fixturenames, "subprocesses"]
        if not item.get_closest_marker("every_server"):
            item.add_marker(pytest.mark.exhaustive)


@pytest.fixture(scope="package")
def served(tmp_path_factory, django_db_blocker) -> Iterator[WorkerDatabase]:
    """The database of the brokers, which is migrated without starting a process."""
    directory = tmp_path_factory.mktemp("served")
    name = SERVER.create_database() if SERVER else str(directory / "queue.sqlite3")
    with django_db_blocker.unblock(), at_alias(name, directory) as database:
        call_command("migrate", "django_mqlite", database=ALIAS, verbosity=0)
    yield database
    if SERVER:
        SERVER.drop_database(name)


@pytest.fixture
def file(served, django_db_blocker) -> Iterator[WorkerDatabase]:
    """The database of the brokers, as the test sees it."""
    with django_db_blocker.unblock(), at_alias(served.name, served.beside) as database:
        yield database


@pytest.fixture(scope="package")
def servers(subprocesses, served) -> Iterator[dict[str, Server]]:
    started: dict[str, Server] = {}
    yield started
    for server in started.values():
        server.end()


@pytest.fixture(scope="package")
def http() -> Iterator[httpx.Client]:
    with httpx.Client(timeout=PATIENCE) as client:
        yield client


@pytest.fixture
def server_of(servers, served):
    """Return the running server of a kind."""

    def server_of(kind: str) -> Server:
        if kind not in servers:
            log = served.beside / f"{kind}.log"
            servers[kind] = start_server(kind, served.name, log, *KEEP_ALIVE[kind], **OBSERVED)
        servers[kind].wait_ready()
        return servers[kind]

    return server_of


@pytest.fixture(params=KINDS)
def server(request, server_of) -> Server:
    """A real server of each kind, for tests that need a socket."""
    return server_of(request.param)


@pytest.fixture
def in_process(file, monkeypatch) -> Iterator[InProcess]:
    with serve_in_process(ALIAS) as broker:
        observe_polls(monkeypatch.setattr, broker.lines.append)
        yield broker


@pytest.fixture(params=[IN_PROCESS, *KINDS])
def endpoint(request) -> InProcess | Server:
    """The broker in this process, and a real server of each kind."""
    if request.param == IN_PROCESS:
        return request.getfixturevalue("in_process")
    return request.getfixturevalue("server_of")(request.param)


@pytest.fixture
def client(endpoint, http) -> Client:
    if isinstance(endpoint, InProcess):
        http = httpx.Client(transport=endpoint)
    return Client(url=endpoint.url, http=http)
