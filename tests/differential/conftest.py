"""Deployments of the project. A test that uses one runs once with each broker."""

import os
import shutil
from contextlib import ExitStack, contextmanager

import pytest

from tests.support import postgresql
from tests.support.workers import IS_POSTGRESQL

from .deployment import Deployment

# Not collected without the variable: other environments lack the packages, and some forbid skips.
collect_ignore_glob = [] if os.environ.get("MQLITE_TEST_NEIGHBORS") else ["test_*.py"]
collect_ignore = ["proj"]


def pytest_itemcollected(item):
    item.add_marker(pytest.mark.exhaustive)


@pytest.fixture(scope="session", params=["redis", "mqlite"])
def broker(request):
    return request.param


@pytest.fixture(scope="session")
def deploy(subprocesses, broker, tmp_path_factory):
    """A context manager for a deployment whose database is empty, or a copy of `template`."""

    @contextmanager
    def deploy(template=None, **settings):
        directory = tmp_path_factory.mktemp(broker)
        with ExitStack() as stack:
            if IS_POSTGRESQL:
                name = postgresql.create_database(template or "template1")
                stack.callback(postgresql.drop_database, name)
                database = postgresql.database_settings(postgresql.socket_directory())
            else:
                name, database = str(directory / "db"), {"ENGINE": "django_mqlite.sqlite3"}
                if template:
                    shutil.copy(template, name)
            settings["DATABASE"] = {**database, "NAME": name}
            site = Deployment(broker=broker, directory=directory, settings=settings)
            stack.callback(site.close)
            site.start_redis()
            yield site

    return deploy


@pytest.fixture(scope="session")
def migrated(deploy):
    """The name of a migrated database."""
    with deploy() as site:
        site.manage("migrate")
        yield site.settings["DATABASE"]["NAME"]


@pytest.fixture
def site(deploy, migrated):
    """A deployment for one test, without a worker."""
    with deploy(migrated) as site:
        yield site


@pytest.fixture(scope="session")
def shared(deploy, migrated):
    """A deployment for many tests. Its worker has one process, so tasks run in order."""
    with deploy(migrated) as site:
        site.start_worker("-c 1 -n shared@host -Q celery,mail:high")
        yield site


@pytest.fixture(scope="session")
def web(shared):
    """The URL of the shared deployment."""
    return shared.start_web()
