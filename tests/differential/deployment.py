"""The project in proj/ with one broker: its settings, its processes and their effects."""

import json
import os
import shlex
import signal
import subprocess
import sys
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from uuid import uuid4

import httpx

from tests.neighbors.conftest import end
from tests.support.shop import free_port
from tests.support.source import ROOT
from tests.support.waiting import PATIENCE, wait_until
from tests.support.workers import Worker

HERE = Path(__file__).parent


@dataclass(kw_only=True)
class Deployment:
    """A directory, a database and a Redis server, which holds the locks with either broker."""

    broker: str
    directory: Path
    settings: dict[str, Any]
    processes: list[Worker] = field(default_factory=list)
    shell: Worker | None = None

    def differs(self, row: str, *, redis: Any, mqlite: Any) -> Any:
        """Return this broker's expectation. test_manual.py checks that the manual has the row."""
        assert redis != mqlite, row
        return redis if self.broker == "redis" else mqlite

    def start(self, command: str) -> Worker:
        """Start the command line with the current settings."""
        log = self.directory / f"{len(self.processes)}.out"
        environment = {
            **os.environ,
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "PYTHONPATH": f"{HERE}{os.pathsep}{ROOT}",
            "PYTHONUNBUFFERED": "1",
            # Without cached bytecode, a process takes three times as long to start.
            "PYTHONDONTWRITEBYTECODE": "",
            "PYTHONPYCACHEPREFIX": str(self.directory.parent / "bytecode"),
            "PROJ_BROKER": self.broker,
            "PROJ_SETTINGS": json.dumps(self.settings),
        }
        for name in ("DJANGO_SETTINGS_MODULE", "CELERY_BROKER_URL", "CELERY_RESULT_BACKEND"):
            environment.pop(name, None)
        with log.open("wb") as output:
            popen = subprocess.Popen(
                shlex.split(command),
                cwd=self.directory,
                env=environment,
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=subprocess.STDOUT,
                process_group=0,
            )
        self.processes.append(Worker(popen=popen, log=log))
        return self.processes[-1]

    def run(self, command: str, exit_code: int = 0) -> str:
        """Run the command line, check its exit code and return its output."""
        process = self.start(command)
        assert process.exit_code(seconds=3 * PATIENCE) == exit_code, process.output
        return process.output

    def manage(self, command: str) -> str:
        return self.run(f"django-admin {command} --settings proj.settings")

    def start_redis(self) -> None:
        port = free_port()
        self.start(f"redis-server --bind 127.0.0.1 --port {port} --save ''").wait_said("Ready to")
        self.settings["REDIS_URL"] = f"redis://127.0.0.1:{port}/0"

    def start_worker(self, options: str, app: str = "proj") -> Worker:
        """Start `celery worker` and wait for its signal worker_ready."""
        before = len(self.events("worker_ready"))
        worker = self.start(f"celery -A {app} worker {options}")
        wait_until(
            lambda: self.events("worker_ready")[before:] or worker.popen.poll() is not None,
            "the worker to start",
        )
        assert worker.popen.poll() is None, worker.output
        return worker

    def start_web(self) -> str:
        """Start uvicorn and return its URL."""
        port = free_port()
        self.start(f"uvicorn proj.web:application --port {port}").wait_said("Uvicorn running")
        return f"http://127.0.0.1:{port}"

    def evaluate(self, expression: str) -> Any:
        """Return the value of an expression in proj/shell.py, whose process keeps running."""
        shell = self.shell = self.shell or self.start("python -m proj.shell")
        key = f"shell {uuid4()}"
        shell.popen.stdin.write(f"{json.dumps([key, expression])}\n".encode())
        shell.popen.stdin.flush()
        wait_until(lambda: self.events(key) or shell.popen.poll(), expression, seconds=2 * PATIENCE)
        assert self.events(key), shell.output
        (reply,) = self.events(key)
        assert "error" not in reply, reply["error"]
        return reply["value"]

    def send(self, task: str, *arguments: Any, **options: Any) -> str:
        """Send a task of proj/tasks.py and return its id."""
        return self.evaluate(f"tasks.{task}.apply_async({arguments}, **{options}).id")

    def outcome(self, task_id: str) -> list[Any]:
        """Wait for the task; return its state and its value or the name of its exception."""
        return self.evaluate(f"outcome({task_id!r})")

    def events(self, key: str) -> list[dict[str, Any]]:
        """Return the events that the project has recorded under the key."""
        path = self.directory / f"{key}.jsonl"
        lines = path.read_text().split("\n")[:-1] if path.exists() else []
        return [json.loads(line) for line in lines]

    def wait_for(self, key: str, count: int = 1) -> list[dict[str, Any]]:
        wait_until(lambda: len(self.events(key)) >= count, f"{count} events of {key!r}")
        return self.events(key)

    def release(self, key: str) -> None:
        """Let the tasks `hold(key)` return."""
        (self.directory / f"{key}.released").touch()

    def drain(self) -> None:
        """Wait until a worker with one process has run the tasks of the default queue."""
        assert self.outcome(self.send("add", 0, 0)) == ["SUCCESS", 0]

    def close(self) -> None:
        for process in reversed(self.processes):
            if process.popen.poll() is None:
                end(process)
            elif process.popen.returncode == -signal.SIGKILL:
                with suppress(ProcessLookupError):  # it may have left orphans
                    os.killpg(process.pid, signal.SIGKILL)
            process.popen.stdin.close()
            print(f"$ {shlex.join(process.popen.args)}\n{process.output[-5_000:]}")


def get(url: str, headers: dict[str, str] | None = None) -> httpx.Response:
    return httpx.get(url, headers=headers, timeout=PATIENCE, trust_env=False)
