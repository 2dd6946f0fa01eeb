"""System checks of PostgreSQL: the driver, the server's settings, and what is between."""

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, cast

from django.core.checks import CheckMessage, Error, Warning
from django.db import connections
from django.db.utils import OperationalError

from ..conf import get_settings
from ..store.base.rows import ServerFacts
from ..store.database.storage import PostgreSQLStorage
from ..transactions.notifier.postgresql import Listener
from ..transactions.schema_check import psycopg2_advice, uses_psycopg2
from . import checked_connection, queried_connection, without_opening_pool

if TYPE_CHECKING:
    from django.db.backends.postgresql.base import DatabaseWrapper

READ_COMMITTED = "read committed"

POOLER_PORTS = ("6432", "6543")
"""The usual ports of poolers that give a connection to a transaction: PgBouncer and Supavisor."""

DEFAULT_POOL_SIZE = 4
"""The `min_size` of psycopg_pool, which is also the maximum without a `max_size`."""

GEVENT_POOL_SIZE = 4
"""The default `MAX_CONNS` of django-db-geventpool."""

OWN_CONNECTIONS = 3
"""The connections that a worker takes from an engine's own pool, which it cannot bypass."""

DEFAULT_THREADS = 8
"""The default of `runworker --threads`."""

_threads: ContextVar[int] = ContextVar("mqlite_checked_threads", default=DEFAULT_THREADS)


@contextmanager
def checking_threads(threads: int) -> Iterator[None]:
    """Run the checks for a worker with this number of threads instead of the default."""
    token = _threads.set(threads)
    try:
        yield
    finally:
        _threads.reset(token)


def check_pools(**_: Any) -> list[CheckMessage]:
    """Check that the connection pool of each database has room for all handlers of a worker."""
    threads = _threads.get()
    return [*_check_django_pools(threads), *_check_gevent_pools(threads)]


def _check_django_pools(threads: int) -> list[CheckMessage]:
    return [
        Warning(
            f"The connection pool of database {alias!r} has {size} connections, and a worker runs "
            f"{threads} tasks at once: a task keeps its connection until it ends, so others "
            "wait and may fail with PoolTimeout.",
            hint=f"Set OPTIONS['pool'] to {{'max_size': {threads}}}, or start workers with "
            f"--threads {size}, which includes the numbers in --queues. Before a long wait, an "
            "async task can call `await sync_to_async(close_old_connections)()`. If your tasks do "
            "that, or this process runs no worker, you can silence this check.",
            id="mqlite.W023",
        )
        for alias in connections
        if (size := _pool_size(connections.settings[alias])) is not None and size < threads
    ]


def _check_gevent_pools(threads: int) -> Iterator[CheckMessage]:
    needed = threads + OWN_CONNECTIONS
    for alias, settings in connections.settings.items():
        default = GEVENT_POOL_SIZE if "geventpool" in settings["ENGINE"] else needed
        if isinstance(size := settings["OPTIONS"].get("MAX_CONNS", default), int) and size < needed:
            yield Warning(
                f"The connection pool of database {alias!r} has {size} connections, and a worker "
                f"with {threads} threads needs {needed}. django-db-geventpool cannot wait for a "
                "free connection in a thread, so tasks may fail with LoopExit.",
                hint=f"Set OPTIONS['MAX_CONNS'] to {needed} or more. If your workers have fewer "
                "threads in each process, you can silence this check.",
                id="mqlite.W023",
            )


def _pool_size(settings: dict[str, Any]) -> int | None:
    pool = settings["OPTIONS"].get("pool")
    if not pool or "postg" not in settings["ENGINE"]:  # also PostGIS
        return None
    options = pool if isinstance(pool, dict) else {}
    size = options.get("max_size") or options.get("min_size", DEFAULT_POOL_SIZE)
    return size if isinstance(size, int) else None


def check_postgresql(**_: Any) -> list[CheckMessage]:
    """Check the configuration of a PostgreSQL database, without opening it."""
    connection = cast("DatabaseWrapper | None", checked_connection("postgresql"))
    if connection is None:
        return []
    return [*_check_driver(connection), *_check_pooler(connection)]


def _check_driver(connection: DatabaseWrapper) -> Iterator[CheckMessage]:
    version = connection.Database.__version__.split()[0]
    if uses_psycopg2(connection):
        yield Error(
            f"Database {connection.alias!r} uses psycopg2 {version}: the queue requires psycopg 3.",
            hint=psycopg2_advice(),
            id="mqlite.E014",
        )


def _check_pooler(connection: DatabaseWrapper) -> Iterator[CheckMessage]:
    if get_settings().listen is not True:
        return
    settings = connection.settings_dict
    port = str(settings.get("PORT") or "")
    if port in POOLER_PORTS:
        reason = f"port {port} is usually that of a pooler"
    elif settings.get("DISABLE_SERVER_SIDE_CURSORS"):
        reason = "DISABLE_SERVER_SIDE_CURSORS is set, as for a transaction pooler"
    else:
        return
    yield Warning(
        f"Database {connection.alias!r} seems to be behind a transaction pooler ({reason}): "
        "notifications do not pass through it, so workers find new work only when they poll.",
        hint="Set MQLITE['LISTEN'] to the address of the server itself, such as "
        "{'HOST': 'db.internal', 'PORT': 5432}, or to False. If there is no such pooler, add "
        "'mqlite.W019' to SILENCED_SYSTEM_CHECKS.",
        id="mqlite.W019",
    )


@without_opening_pool()
def check_server(databases: Sequence[str] | None = None, **_: Any) -> list[CheckMessage]:
    """Check the server's isolation level, durability and encoding."""
    connection = cast("DatabaseWrapper | None", queried_connection(databases, "postgresql"))
    if connection is None:
        return []
    try:
        facts = PostgreSQLStorage(connection).facts()
    except OperationalError:
        return []  # check_database reports the error
    return [
        *_check_isolation(connection, facts),
        *_check_durability(connection.alias, facts),
        *_check_encoding(connection),
        *_check_listen_address(connection),
    ]


def _check_encoding(connection: DatabaseWrapper) -> Iterator[CheckMessage]:
    encoding = connection.connection.info.parameter_status("server_encoding")
    if encoding != "UTF8":
        yield Warning(
            f"Database {connection.alias!r} has the encoding {encoding}: it rejects some "
            "characters in the queue's text fields and properties, and workers escape them in "
            "stored errors.",
            hint="Dump the database and restore it into one created with ENCODING 'UTF8'.",
            id="mqlite.W024",
        )


def _check_listen_address(connection: DatabaseWrapper) -> Iterator[CheckMessage]:
    if isinstance(get_settings().listen, bool):
        return
    try:
        with closing(Listener(connection)) as listener:
            if listener.is_listening:
                return
        reason = "it is a transaction pooler."
    except (connection.Database.Error, OSError) as error:
        reason = str(error).partition("\n")[0]
    yield Warning(
        f"Workers cannot listen at the address of MQLITE['LISTEN'], so they poll: {reason}",
        hint="Correct the address, or set MQLITE['LISTEN'] to False.",
        id="mqlite.W025",
    )


def _check_isolation(connection: DatabaseWrapper, facts: ServerFacts) -> Iterator[CheckMessage]:
    """Yield an error unless transactions are read committed, by the OPTIONS or by default."""
    configured = connection.settings_dict["OPTIONS"].get("isolation_level")
    level = facts.isolation
    if configured is not None:
        level = connection.Database.IsolationLevel(configured).name.replace("_", " ").lower()
    if level != READ_COMMITTED:
        yield Error(
            f"Transactions of database {connection.alias!r} are {level}: statements that have "
            "waited for another transaction do not see what it wrote, and fail or act on old rows.",
            hint="Use the isolation level read committed, PostgreSQL's default: remove "
            "OPTIONS['isolation_level'] and the server's default_transaction_isolation. A "
            "transaction that does not change the queues can still choose a stricter "
            "level with SET TRANSACTION.",
            id="mqlite.E016",
        )


def _check_durability(alias: str, facts: ServerFacts) -> Iterator[CheckMessage]:
    if not (facts.fsync or facts.is_neon):  # Neon's storage servers sync each commit instead
        yield Warning(
            f"The server of database {alias!r} runs with fsync=off: a power failure can lose "
            "committed work and corrupt the database.",
            hint="Set fsync to on in the server's postgresql.conf.",
            id="mqlite.W008",
        )
    elif facts.synchronous_commit == "off":
        yield Warning(
            f"Database {alias!r} runs with synchronous_commit=off: a crash of the server can lose "
            "committed work.",
            hint="Set synchronous_commit to on, at least for this project's database role.",
            id="mqlite.W008",
        )
