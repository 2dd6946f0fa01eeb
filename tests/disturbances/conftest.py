from contextlib import ExitStack, contextmanager

import pytest

from example_project.postgresql import running_server
from tests.disturbances.site import Site
from tests.support import postgresql
from tests.support.workers import IS_POSTGRESQL, WorkerDatabase, at_alias, copy_of

pytest.register_assert_rewrite("tests.disturbances.scenario", "tests.disturbances.disturbances")


@pytest.fixture(scope="package")
def own_server(subprocesses):
    """A PostgreSQL server that the tests may stop, or None on SQLite."""
    if IS_POSTGRESQL:
        with running_server(*postgresql.OPTIONS, *postgresql.UNSAFE) as server:
            yield server
    else:
        yield None


@contextmanager
def using(server):
    """Direct tests/support and new processes to the server; yield the setting HOST."""
    with pytest.MonkeyPatch.context() as patch:
        if server:
            patch.setenv(postgresql.VARIABLE, str(server.directory))
        yield str(server.directory) if server else ""


@pytest.fixture(scope="package")
def migrated_project(own_server, tmp_path_factory):
    directory = tmp_path_factory.mktemp("project")
    with using(own_server), ExitStack() as stack:
        name = postgresql.create_database() if own_server else str(directory / "queue.sqlite3")
        site = Site(database=WorkerDatabase(name=name, beside=directory), stack=stack)
        migrate = site.database.run("migrate", "--run-syncdb", **site.environment())
        assert migrate.exit_code() == 0, migrate.output
    return name


@pytest.fixture
def site(own_server, migrated_project, tmp_path, django_db_blocker):
    with (
        using(own_server) as host,
        copy_of(migrated_project, tmp_path / "database") as name,
        django_db_blocker.unblock(),
        at_alias(name, tmp_path, HOST=host) as database,
        ExitStack() as stack,
    ):
        yield Site(database=database, stack=stack, server=own_server)
