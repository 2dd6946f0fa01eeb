"""The contenders on PostgreSQL, their servers, and one measurement of a contender.

MQLITE_BENCHMARK_CONTENDERS selects some by their keys, for example `messages,pgqueuer`.
"""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.peers.packages import SCRIPTS, Peer, prepare, versions
from benchmarks.peers.peers import TIMEOUT, run_and_kill_children
from benchmarks.processes import ROOT, free_port, is_listening, wait_until
from example_project.postgresql import Server, running_server

# django-mqlite is not installed: it is imported from this checkout.
ENVIRONMENT = Peer(
    name="one environment for all",
    script="postgresql",
    packages=(
        *("pgqueuer[asyncpg]", "celery[redis]", "procrastinate", "django-ox", "dj-queue"),
        *("Django~=6.1.0", "psycopg[binary]", "psutil", "cronsim"),
        "typer<0.29",  # `pgq run` of PgQueuer 1.6.0 fails with a newer one
    ),
    jobs=(0, 0, 0),
    note="",
    min_python=(3, 12),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Contender:
    """A row of a table, with the arguments for `scripts/postgresql/measure.py`."""

    name: str
    package: str
    class_name: str
    concurrency: int = 8
    measurement: str = "basics"
    backlog: int = 700
    """The minimum number of jobs to drain, enough for about two seconds."""
    limit: int = 0
    """The most jobs of one key that may run together; 0 for no limit."""

    def version(self) -> str:
        """Return the package's version; for Django, also that of Python."""
        python = sys.executable if self.package == "django-mqlite" else ENVIRONMENT.python
        own, _, others = versions(python, self.package).partition(", ")
        return others if self.package == "django" else own


# The contenders of a ratio are neighbors, so that they run at nearly the same time.
CONTENDERS = {
    "floor": Contender(
        name="floor, batches of 8",
        package="psycopg",
        class_name="floor.Jobs",
        measurement="throughput",
        backlog=30_000,
    ),
    "messages": Contender(
        name="messages, 8 threads",
        package="django-mqlite",
        class_name="with_django.Messages",
        backlog=8_000,
    ),
    "pgqueuer": Contender(
        name="PgQueuer, batches of 8",
        package="pgqueuer",
        class_name="with_pgqueuer.Jobs",
        backlog=8_000,
    ),
    "messages-64": Contender(
        name="messages, 64 threads",
        package="django-mqlite",
        class_name="with_django.Messages",
        concurrency=64,
        measurement="throughput",
        backlog=20_000,
    ),
    "pgqueuer-64": Contender(
        name="PgQueuer, batches of 64",
        package="pgqueuer",
        class_name="with_pgqueuer.Jobs",
        concurrency=64,
        measurement="throughput",
        backlog=20_000,
    ),
    "celery": Contender(
        name="Celery on Redis, 8 processes",
        package="celery",
        class_name="with_celery.Tasks",
        backlog=2_000,
    ),
    "create": Contender(
        name="Model.objects.create()",
        package="django",
        class_name="with_django.Create",
        measurement="enqueues",
    ),
    "tasks": Contender(
        name="tasks, 8 threads",
        package="django-mqlite",
        class_name="with_django.Tasks",
        backlog=6_000,
    ),
    "procrastinate": Contender(
        name="procrastinate", package="procrastinate", class_name="with_django.Procrastinate"
    ),
    "django-ox": Contender(name="django-ox", package="django-ox", class_name="with_django.Ox"),
    "dj-queue": Contender(name="dj-queue", package="dj-queue", class_name="with_django.DjQueue"),
}


def select(keys: Iterable[str]) -> dict[str, Contender]:
    """Return the contenders with these keys, or those of them that the environment selects."""
    return {key: CONTENDERS[key] for key in selected_keys(keys)}


def selected_keys(keys: Iterable[str], *, kind: str = "contender") -> list[str]:
    """Return the keys, or those of them that the environment selects."""
    known = list(keys)
    selection = os.environ.get(f"MQLITE_BENCHMARK_{kind.upper()}S")
    selected = selection.split(",") if selection else known
    if unknown := [key for key in selected if key not in known]:
        raise SystemExit(f"{unknown[0]!r} is not a {kind}: use some of {','.join(known)}.")
    return [key for key in known if key in selected]


@dataclass(frozen=True, slots=True, kw_only=True)
class Servers:
    """The running servers, and the environment variables that lead a contender to them."""

    postgresql: Server
    port: int
    redis_port: int

    def measure(self, contender: Contender) -> dict[str, float]:
        """Measure the contender once, in a new process and on a new database."""
        arguments = (
            contender.measurement,
            contender.class_name,
            contender.concurrency,
            contender.backlog,
            contender.limit,
        )
        return self.run(contender.name, [ENVIRONMENT.python, "-m", "measure", *map(str, arguments)])

    def run(
        self, name: str, command: list[str | Path], *, timeout: float = TIMEOUT
    ) -> dict[str, float]:
        """Run a script on a new database, and return the figures that it prints."""
        login = ("--host=127.0.0.1", f"--port={self.port}", "--username=mqlite")
        self.postgresql.run("dropdb", *login, "--if-exists", "--force", "peer")
        self.postgresql.run("createdb", *login, "peer")
        with TemporaryDirectory(prefix="mqlite-benchmark-peer-") as directory:
            done = run_and_kill_children(command, self.environment(directory), timeout=timeout)
        if done.returncode:
            raise SystemExit(f"{name} failed:\n{done.stderr[-2000:]}")
        return json.loads(done.stdout.splitlines()[-1])

    def environment(self, directory: str) -> dict[str, str]:
        ignored = ("DJANGO_", "PG", "CELERY_", "DBOS")  # they could name another server
        return {
            **{name: value for name, value in os.environ.items() if not name.startswith(ignored)},
            "PYTHONPATH": os.pathsep.join([str(SCRIPTS / "postgresql"), str(ROOT)]),
            "PGHOST": "127.0.0.1",
            "PGPORT": str(self.port),
            "PGUSER": "mqlite",
            "PGDATABASE": "peer",
            "PEER_DIRECTORY": directory,
            "PEER_REDIS_PORT": str(self.redis_port),
        }


@contextmanager
def running_servers(*, redis: bool, peers: Peer = ENVIRONMENT) -> Iterator[Servers]:
    """Install the peers, and run the servers on loopback TCP with their default settings."""
    if reason := prepare(peers):
        raise SystemExit(f"The environment of the peers {reason}.")
    with ExitStack() as stack:
        redis_port = stack.enter_context(running_redis()) if redis else 0
        port = free_port()
        server = stack.enter_context(running_server("listen_addresses=127.0.0.1", f"port={port}"))
        yield Servers(postgresql=server, port=port, redis_port=redis_port)


@contextmanager
def running_redis() -> Iterator[int]:
    """Run a Redis server, and yield its port."""
    if not shutil.which("redis-server"):
        raise SystemExit("Celery needs Redis. On Debian: apt-get install redis-server")
    port = free_port()
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port)]
    with (
        TemporaryDirectory(prefix="mqlite-benchmark-redis-") as directory,
        subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL) as server,
    ):
        try:
            wait_until(lambda: is_listening(port), server)
            yield port
        finally:
            server.kill()
