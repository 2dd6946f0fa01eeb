"""A PostgreSQL server for the tests, started from the binaries that are installed.

It listens on a Unix socket in a temporary directory and ends with the process that started it.
Processes that a test starts find it through the environment.
"""

import atexit
import os
from typing import Any
from uuid import uuid4

from example_project.postgresql import Server

VARIABLE = "MQLITE_TEST_POSTGRESQL"
"""The directory of the socket of a running server."""

# A server of the tests may lose its data in a power failure, except in the tests about that. No
# vacuum starts by itself, because some tests compare what has changed.
OPTIONS = ("max_connections=200", "deadlock_timeout=100ms", "autovacuum=off")
UNSAFE = ("fsync=off", "full_page_writes=off", "synchronous_commit=off")


def socket_directory() -> str:
    """Return the directory of the socket of the tests' server, which is started once.

    Each process of xdist has its own, because open transactions affect all databases of a server.
    """
    owner = os.environ.get("PYTEST_XDIST_WORKER", "main")
    if os.environ.get(f"{VARIABLE}_OWNER") != owner:
        os.environ[f"{VARIABLE}_OWNER"] = owner
        server = Server.create()
        atexit.register(server.remove)
        server.start(*OPTIONS, *UNSAFE)
        os.environ[VARIABLE] = str(server.directory)
    return os.environ[VARIABLE]


def database_settings(directory: str) -> dict[str, Any]:
    """Return the entry of DATABASES for the server with this directory."""
    return {"ENGINE": "django.db.backends.postgresql", "HOST": directory, "USER": "mqlite"}


def pretend_durable(monkeypatch: Any) -> None:
    """Let the facts about the tests' server say that it keeps its commits."""
    from django_mqlite.store.database import storage  # noqa: PLC0415 - not for the settings

    read = storage.PostgreSQLStorage.facts

    def facts(self: Any) -> Any:
        return read(self)._replace(fsync=True, autovacuum=True, synchronous_commit="on")

    monkeypatch.setattr(storage.PostgreSQLStorage, "facts", facts)


def create_database(template: str = "template1", name: str = "") -> str:
    """Create a database on the tests' server, as a copy of another; return its name."""
    name = name or f"mqlite_{uuid4().hex}"
    _administer(f"CREATE DATABASE {name} TEMPLATE {template}")
    return name


def drop_database(name: str) -> None:
    """Delete the database, and end the connections to it."""
    _administer(f"DROP DATABASE {name} WITH (FORCE)")


def _administer(sql: str) -> None:
    import psycopg  # noqa: PLC0415 - only where there is a server

    directory = socket_directory()
    with psycopg.connect(
        host=directory, user="mqlite", dbname="postgres", autocommit=True
    ) as connection:
        connection.execute(sql)
