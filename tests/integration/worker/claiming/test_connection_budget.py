"""A worker warns at its start if it may need more connections than PostgreSQL has left."""

import re
from contextlib import ExitStack, closing, contextmanager, suppress
from uuid import uuid4

import pytest
from django.db import OperationalError, connection, connections

from django_mqlite.store import for_connection
from django_mqlite.transactions import service_connection
from django_mqlite.worker.claiming.connection_budget import warn_about_connections
from example_project.postgresql import running_server
from tests.support import postgresql
from tests.support.engines import execute
from tests.support.waiting import wait_until

on_postgresql = pytest.mark.postgresql_only("only a server limits connections")


@pytest.fixture
def warn(caplog):
    """Return a function that returns the warning, or None."""

    def warn(using="limited", *, processes=1, threads=1):
        caplog.clear()
        warn_about_connections(using, processes=processes, threads=threads)
        logged = [(record.name, record.levelname) for record in caplog.records]
        assert logged in ([], [("django_mqlite.worker", "WARNING")])
        return caplog.messages[0] if logged else None

    return warn


def numbers(warning):
    """Return the connections that are needed, and those that are left."""
    return tuple(map(int, re.search(r"needs up to (\d+) .* only (\d+) are left", warning).groups()))


@contextmanager
def alias(name, **settings):
    connections.settings[name] = {**connection.settings_dict, "OPTIONS": {}, **settings}
    try:
        with closing(connections[name]) as wrapper:
            yield wrapper
    finally:
        del connections[name], connections.settings[name]


@pytest.fixture
def role(transactional_db, django_db_blocker):
    """An ordinary role with a limit of 10 connections, which the alias "limited" uses."""
    name = f"role_{uuid4().hex}"
    execute(connection, f"CREATE ROLE {name} LOGIN CONNECTION LIMIT 10")
    with django_db_blocker.unblock(), alias("limited", USER=name):
        yield name
    execute(connection, f"DROP ROLE {name}")


@pytest.mark.sqlite_only("is about other databases")
def test_other_database_is_not_queried(warn):
    assert warn("default", processes=1_000) is None  # without the fixture db, a query would fail


@on_postgresql
def test_warning_names_both_numbers_the_limit_and_the_remedies(role, warn):
    assert warn(processes=2, threads=4) == (
        "this worker needs up to 11 connections to database 'limited' (3 for itself and 8 for its "
        "tasks), but only 10 are left for it, because the role's CONNECTION LIMIT is 10; "
        "tasks and other clients may fail to connect: raise that limit, use a pooler such as "
        "PgBouncer, or lower the worker's concurrency"
    )


@on_postgresql
def test_worker_that_just_fits_gets_no_warning(role, warn):
    assert warn(threads=7) is None


@on_postgresql
def test_worker_without_a_listener_needs_one_less(role, warn, settings):
    settings.MQLITE = {"LISTEN": False}

    assert numbers(warn(threads=9)) == (11, 10)


@on_postgresql
@pytest.mark.parametrize(
    ("pool", "threads", "per_process"),
    [
        (True, 1, 4),
        (True, 8, 4),
        ({"min_size": 2}, 8, 2),
        ({"min_size": 1, "max_size": 20}, 8, 8),
        ({"min_size": 0, "max_size": 5}, 8, 5),
    ],
)
def test_pool_decides_the_connections_of_each_process(role, warn, pool, threads, per_process):
    connections.settings["limited"]["OPTIONS"]["pool"] = pool

    with service_connection("limited"):
        warning = warn(processes=5, threads=threads)

    assert numbers(warning) == (3 + 5 * per_process, 10)
    assert ("min_size" in warning) == (per_process > threads)


@on_postgresql
def test_pool_is_not_opened(role, warn):
    connections.settings["limited"]["OPTIONS"]["pool"] = True

    assert numbers(warn(processes=2)) == (11, 10)
    assert "limited" not in type(connections["limited"])._connection_pools


@on_postgresql
def test_limit_of_the_login_role_applies_after_assume_role(role, warn):
    execute(connection, f"GRANT pg_signal_backend TO {role}")
    connections.settings["limited"]["OPTIONS"]["assume_role"] = "pg_signal_backend"

    with closing(connections["limited"].copy()) as other:
        other.ensure_connection()

        assert numbers(warn(threads=8)) == (11, 9)


@on_postgresql
def test_unreachable_server_is_not_reported(role, warn, tmp_path):
    connections.settings["limited"]["HOST"] = str(tmp_path)

    assert warn(threads=1_000) is None


@on_postgresql
def test_broken_connection_is_not_reported(role, warn):
    ((pid,),) = execute(connections["limited"], "SELECT pg_backend_pid()")
    execute(connection, "SELECT pg_terminate_backend(%s, 60000)", [pid])

    assert warn(threads=1_000) is None


@on_postgresql
def test_facts_of_an_ordinary_role_count_the_connections_of_others(role):
    assert for_connection(connections["limited"]).storage.facts().connections >= 2


@pytest.fixture(scope="module")
def small_server(subprocesses):
    """A server for 20 connections, of which 3 are reserved for superusers."""
    with running_server("max_connections=20", "autovacuum=off", *postgresql.UNSAFE) as server:
        yield server


def count_connections_until_refused(wrapper):
    opened = 0
    with ExitStack() as stack, suppress(OperationalError):
        while True:
            stack.enter_context(closing(wrapper.copy())).ensure_connection()
            opened += 1
    return opened


LIMITS = {
    "server": ("", -1, "max_connections is 20"),
    "role": ("CONNECTION LIMIT 6", 12, "the role's CONNECTION LIMIT is 6"),
    "database": ("CONNECTION LIMIT 6", 5, "the database's CONNECTION LIMIT is 5"),
    "superuser": ("SUPERUSER CONNECTION LIMIT 6", 5, "max_connections is 20"),
}


@on_postgresql
@pytest.mark.parametrize("case", LIMITS)
def test_connections_left_are_those_that_the_server_accepts(
    small_server, django_db_blocker, warn, case
):
    options, database_limit, cause = LIMITS[case]
    server = {"HOST": str(small_server.directory), "NAME": "postgres"}
    with (
        django_db_blocker.unblock(),
        alias("admin", **server) as admin,
        alias("limited", **server, USER=f"{case}_case") as limited,
        closing(limited.copy()) as same_role,
        alias("elsewhere", **{**server, "NAME": "template1"}) as other_database,
    ):
        clients = "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend'"
        wait_until(lambda: execute(admin, clients) == [(1,)], "earlier sessions to end")
        execute(admin, f"CREATE ROLE {case}_case LOGIN {options}")
        execute(admin, f"ALTER DATABASE postgres CONNECTION LIMIT {database_limit}")
        same_role.ensure_connection()
        other_database.ensure_connection()

        warning = warn(threads=100)

        assert numbers(warning) == (103, 1 + count_connections_until_refused(limited))
        assert cause in warning
