"""The test's view of the project: its workers, its database and its ledger."""

import json
import os
import subprocess
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

import psutil

from example_project.postgresql import Server
from tests.disturbances.ledger import Entry, Ledger
from tests.support.forks import start_module
from tests.support.waiting import PATIENCE, wait_until
from tests.support.workers import Worker, WorkerDatabase

PROJECT = "tests.disturbances.project"


@dataclass(kw_only=True)
class Site:
    """A deployment of the project. Change its settings before the first call or worker."""

    database: WorkerDatabase
    stack: ExitStack
    server: Server | None = None
    lease: float = 3
    busy_timeout: float = 2
    worker_environment: dict[str, str] = field(default_factory=dict)

    @property
    def ledger(self) -> Ledger:
        return Ledger(self.database.beside)

    def environment(self) -> dict[str, str]:
        return {
            **self.database.environment(),
            "DJANGO_SETTINGS_MODULE": f"{PROJECT}.settings",
            "MQLITE_TEST_LEDGER": str(self.ledger.directory),
            "MQLITE_TEST_LEASE": str(self.lease),
            "MQLITE_TEST_TIMEOUT": str(self.busy_timeout),
            "MQLITE_TEST_SYNCHRONOUS": "NORMAL",
        }

    def start(self, *arguments: str, **variables: str) -> Worker:
        """Start `runworker`. It is killed with its descendants when the test ends."""
        return self.start_program("django", "runworker", *arguments, **variables)

    def start_program(self, module: str, *arguments: str, **variables: str) -> Worker:
        """Start a module such as `celery` in the same way."""
        variables = {**self.environment(), **self.worker_environment, **variables}
        worker = self.database.run(*arguments, module=module, **variables)
        self.stack.callback(_kill_and_print, worker)
        return worker

    @cached_property
    def _client(self) -> subprocess.Popen[str]:
        """A process for the project's calls, which keeps its Celery app out of pytest."""
        client = start_module(
            PROJECT,
            env={**os.environ, **self.environment(), "MQLITE_TEST_TIMEOUT": str(PATIENCE)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self.stack.enter_context(client)
        self.stack.callback(client.kill)
        return client

    def call(self, function: str, *arguments: Any, **options: Any) -> Any:
        """Call a function of project/client.py."""
        print(json.dumps([function, arguments, options]), file=self._client.stdin, flush=True)
        reply = self._client.stdout.readline()
        assert reply, f"{function}() has failed"
        return json.loads(reply)

    def enqueue(self, kind: str, name: str, *action: Any, **options: Any) -> Any:
        """Enqueue work that calls a function of project/actions.py with arguments."""
        return self.call("enqueue", kind, [name, *(action or ["nothing"])], **options)

    def wait_for(self, event: str, prefix: str, count: int = 1) -> list[Entry]:
        """Wait until the ledger has this many matching entries, and return them."""
        wait_until(
            lambda: len(self.ledger.entries(event, prefix)) >= count,
            f"{count} × {event} of {prefix!r}",
        )
        return self.ledger.entries(event, prefix)


def _kill_and_print(worker: Worker) -> None:
    if worker.popen.poll() is None:
        parent = psutil.Process(worker.pid)
        parent.suspend()  # or it could start a child that is not in the list
        for process in [*parent.children(recursive=True), parent]:
            with suppress(psutil.NoSuchProcess):
                process.kill()
    print(f"{worker.popen.args[3:]}\n{worker.output}")
