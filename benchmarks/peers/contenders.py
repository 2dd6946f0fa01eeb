"""The contenders that `scripts/measure.py` measures on either database, and their processes."""

import json
import os
import signal
import subprocess
import sys
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from benchmarks.peers.packages import SCRIPTS, Environment, versions
from benchmarks.processes import ROOT

TIMEOUT = 120.0
"""Seconds that a script has for one measurement."""

# django-mqlite is not installed: it is imported from this checkout.
ENVIRONMENT = Environment(
    name="measure",
    packages=(
        *("pgqueuer[asyncpg]", "celery[redis]", "procrastinate", "huey"),
        *("django-tasks-db", "django-ox", "dj-queue", "django-q2", "steady-queue"),
        *("Django~=6.1.0", "psycopg[binary,pool]", "psutil", "cronsim", "gunicorn"),
        "pysqlite3; sys_platform == 'linux' and platform_machine == 'x86_64'",  # the sqlite extra
    ),
)

# celery-batches does not allow the latest Celery, which the other rows use.
BULK = Environment(
    name="bulk",
    packages=(
        *("celery-batches", "celery[redis]", "django-vtasks[valkey]"),
        *("Django~=6.1.0", "psycopg[binary]", "psutil"),
    ),
)

FREE_THREADED = Environment(
    name="free-threaded",
    packages=("Django~=6.1.0", "psutil", "cronsim"),
    interpreter="python3.15t",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Contender:
    """A row of a table, with the arguments for `scripts/measure.py`."""

    name: str
    package: str
    class_name: str
    measurement: str
    backlog: int
    environment: Environment = ENVIRONMENT

    def command(self) -> list[str | Path]:
        arguments = (self.measurement, self.class_name, str(self.backlog))
        return [self.environment.python, "-m", "measure", *arguments]

    def version(self) -> str:
        """Return the package's version; for Django, also that of Python."""
        python = sys.executable if self.package == "django-mqlite" else self.environment.python
        own, _, others = versions(python, self.package).partition(", ")
        return others if self.package == "django" else own


def run_script(
    command: list[str | Path], *, timeout: float = TIMEOUT, **variables: str
) -> subprocess.CompletedProcess[str]:
    """Run a script with a new directory for its files. Without PGDATABASE, it uses SQLite."""
    ignored = ("DJANGO_", "PG", "CELERY_", "DBOS")  # they could name another server
    ignored += ("PYTHONDONTWRITEBYTECODE",)  # pip has compiled the other packages
    with TemporaryDirectory(prefix="mqlite-benchmark-peer-") as directory:
        environment = {
            **{name: value for name, value in os.environ.items() if not name.startswith(ignored)},
            "PYTHONPATH": os.pathsep.join(map(str, [SCRIPTS, SCRIPTS / "postgresql", ROOT])),
            "PEER_DIRECTORY": directory,
            **variables,
        }
        return run_and_kill_children(command, environment, timeout=timeout)


def read_figures(name: str, done: subprocess.CompletedProcess[str]) -> dict[str, Any]:
    """Return the figures that a script has printed last; exit if it has failed."""
    if done.returncode:
        raise SystemExit(f"{name} failed:\n{done.stderr[-2000:]}")
    return json.loads(done.stdout.splitlines()[-1])


def run_and_kill_children(
    command: list[str | Path], environment: dict[str, str], *, timeout: float = TIMEOUT
) -> subprocess.CompletedProcess[str]:
    """Run a command and return its output; kill all processes that it has started."""
    with subprocess.Popen(
        command,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=environment,
        start_new_session=True,
    ) as script:
        try:
            output, log = script.communicate(timeout=timeout)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(script.pid, signal.SIGKILL)
    return subprocess.CompletedProcess(command, script.returncode, output, log)
