"""The PostgreSQL and Redis servers of the contenders, and one measurement on them."""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.peers.contenders import ENVIRONMENT, TIMEOUT, Contender, read_figures, run_script
from benchmarks.peers.packages import Environment, prepare
from benchmarks.processes import free_port, is_listening, wait_until
from example_project.postgresql import Server, running_server


@dataclass(frozen=True, slots=True, kw_only=True)
class Servers:
    """The running servers, and the environment variables that lead a contender to them."""

    postgresql: Server
    port: int
    redis_port: int

    def measure(self, contender: Contender) -> dict[str, float]:
        """Measure the contender once, in a new process and on a new database."""
        return self.run(contender.name, contender.command())

    def run(
        self, name: str, command: list[str | Path], *, timeout: float = TIMEOUT
    ) -> dict[str, float]:
        """Run a script on a new database, and return the figures that it prints."""
        login = ("--host=127.0.0.1", f"--port={self.port}", "--username=mqlite")
        self.postgresql.run("dropdb", *login, "--if-exists", "--force", "peer")
        self.postgresql.run("createdb", *login, "peer")
        return read_figures(name, run_script(command, timeout=timeout, **self.variables()))

    def variables(self) -> dict[str, str]:
        return {
            "PGHOST": "127.0.0.1",
            "PGPORT": str(self.port),
            "PGUSER": "mqlite",
            "PGDATABASE": "peer",
            "PEER_REDIS_PORT": str(self.redis_port),
        }


@contextmanager
def running_servers(*, redis: bool, peers: Environment = ENVIRONMENT) -> Iterator[Servers]:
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
