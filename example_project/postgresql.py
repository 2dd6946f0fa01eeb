"""A temporary PostgreSQL server for the demo, the tests and the benchmarks.

It runs from the installed binaries, and listens on a Unix socket in its own directory.
"""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import mkdtemp

from .processes import DemoError

DEBIAN = Path("/usr/lib/postgresql")

# ICU sorts by the language, so that a column without COLLATE "C" fails a test.
INITDB = ("--no-sync", "--auth=trust", "--username=mqlite", "--encoding=UTF8", "--locale=C.UTF-8")
ICU = ("--locale-provider=icu", "--icu-locale=en")


def find_binaries() -> Path | None:
    """Return the directory of `initdb` and `pg_ctl`, of the newest version; None without them."""
    on_path = shutil.which("initdb")
    debian = sorted(DEBIAN.glob("*/bin/initdb"), key=lambda path: int(path.parts[-3]))
    found = [Path(on_path)] if on_path else debian[-1:]
    return found[0].resolve().parent if found else None


@dataclass(frozen=True, slots=True)
class Server:
    """A server with its own data, in a directory of its own."""

    binaries: Path
    directory: Path
    user: str | None
    """The user that runs it, because PostgreSQL refuses to run as root; None is the current one."""

    @classmethod
    def create(cls) -> Server:
        """Create the data directory of a new server; raise DemoError without PostgreSQL."""
        if os.name != "posix":
            raise DemoError("The temporary PostgreSQL server needs Linux or macOS.")
        binaries = find_binaries()
        if binaries is None:
            raise DemoError(
                "PostgreSQL is not installed: neither `initdb` in PATH nor /usr/lib/postgresql. "
                "On Debian: apt-get install postgresql"
            )
        directory = Path(mkdtemp(prefix="mqlite-postgresql-"))
        user = _unprivileged_user() if os.getuid() == 0 else None
        if user is not None:
            shutil.chown(directory, user)
        server = cls(binaries, directory, user)
        server.run("initdb", f"--pgdata={server.data}", *INITDB, *ICU)
        return server

    @property
    def data(self) -> Path:
        return self.directory / "data"

    def start(self, *settings: str) -> None:
        """Start the server with settings such as "fsync=off"; wait until it accepts connections."""
        settings = ("listen_addresses=", *settings)
        options = [f"-k {self.directory}", *(f"-c {setting}" for setting in settings)]
        log = self.directory / "log"
        self.run("pg_ctl", "start", "-w", "-D", self.data, "-l", log, "-o", " ".join(options))

    def stop(self, mode: str = "immediate") -> None:
        """Stop the server; "immediate" is a crash: it recovers from its log when it starts."""
        self.run("pg_ctl", "stop", "-w", "-m", mode, "-D", self.data)

    def remove(self) -> None:
        """Stop the server and delete its directory."""
        if (self.data / "postmaster.pid").exists():
            self.stop()
        shutil.rmtree(self.directory, ignore_errors=True)

    def run(self, program: str, *arguments: object) -> str:
        """Run a program of PostgreSQL and return its output; raise DemoError if it fails."""
        done = subprocess.run(
            [str(self.binaries / program), *map(str, arguments)],
            user=self.user,
            group=None if self.user is None else _groups()[self.user],
            cwd=self.directory,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        if done.returncode:
            raise DemoError(f"{program} failed:\n{done.stdout}")
        return done.stdout


def _unprivileged_user() -> str:
    return "postgres" if "postgres" in _groups() else "nobody"


def _groups() -> dict[str, int]:
    """Return the group of each user."""
    import pwd  # noqa: PLC0415 - not on Windows

    return {entry.pw_name: entry.pw_gid for entry in pwd.getpwall()}


@contextmanager
def running_server(*settings: str) -> Iterator[Server]:
    """Run a new server inside the block, and delete its data afterwards."""
    server = Server.create()
    try:
        server.start(*settings)
        yield server
    finally:
        server.remove()


@contextmanager
def shop_database(kind: str) -> Iterator[None]:
    """Run a server for the shop if `kind` is "postgresql". Enter it before django.setup()."""
    if kind != "postgresql":
        yield
        return
    with running_server() as server:
        os.environ["SHOP_POSTGRESQL"] = str(server.directory)
        yield
