"""An installation of an application, and a client for its web server."""

import json
import os
import shlex
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypeVar

import httpx

from tests.support.shop import answers, free_port
from tests.support.waiting import PATIENCE, wait_until
from tests.support.workers import Worker

T = TypeVar("T")

TIMEOUT = 5 * PATIENCE
"""Seconds. These applications are slow to import."""

UNFINISHED = """
from django_mqlite.models import Message
result = Message.objects.exclude(state="completed").count()
"""


def poll(condition: Callable[[], T], what: str) -> T:
    """Return the first true result, with pauses that leave the processor to the worker."""
    return wait_until(lambda: condition() or time.sleep(0.5), what, seconds=TIMEOUT)


def successful(response: httpx.Response) -> httpx.Response:
    assert response.is_success, f"{response.status_code} {response.url}: {response.text[:1000]}"
    return response


class Browser(httpx.Client):
    """A client with a session of its own."""

    def __init__(self, url: str) -> None:
        super().__init__(base_url=url, follow_redirects=True, timeout=TIMEOUT, trust_env=False)
        self.headers["Connection"] = "close"  # uWSGI closes connections without announcing it

    def open(self, url: httpx.URL | str, **options: Any) -> httpx.Response:
        return successful(self.get(url, **options))

    def submit(self, url: str, **fields: object) -> httpx.Response:
        """Post a form, with the CSRF token that an earlier page has set."""
        [token] = [value for name, value in self.cookies.items() if name.endswith("csrftoken")]
        return successful(self.post(url, data={"csrfmiddlewaretoken": token, **fields}))

    def wait_for_task(self, page: httpx.Response) -> httpx.Response:
        """Reload a progress page of pretalx or pretix until it redirects or returns a file."""

        def is_finished() -> bool:
            nonlocal page
            if "async_id" not in page.url.params or "Content-Disposition" in page.headers:
                return True
            page = self.open(page.url)
            return False

        poll(is_finished, f"the task of {page.url}")
        return page


@dataclass(frozen=True, kw_only=True)
class Site:
    """An application with its settings, data and logs in `directory`."""

    directory: Path
    manage: str
    """The application's equivalent of manage.py."""
    shell_options: str = ""
    environment: dict[str, object] = field(default_factory=dict)
    port: int = field(default_factory=free_port)

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    @contextmanager
    def running(self, command: str) -> Iterator[Worker]:
        """Run a program of the application's environment during the block, and print its output."""
        programs = Path(os.environ["MQLITE_TEST_APPLICATION"], "bin").absolute()
        environment = {
            "PATH": f"{programs}{os.pathsep}{os.environ['PATH']}",
            **dict.fromkeys(["HOME", "PYTHONPATH", "TMPDIR"], self.directory),
            **self.environment,
        }
        log = self.directory / f"{len(list(self.directory.glob('*.log')))}.log"
        with log.open("wb") as output:
            popen = subprocess.Popen(
                shlex.split(command),
                cwd=self.directory,
                env={name: str(value) for name, value in environment.items()},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
        process = Worker(popen=popen, log=log)
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            popen.wait()
            print(f"$ {command}\n{process.output}")

    def run(self, command: str, *, exit_code: int = 0, seconds: float = TIMEOUT) -> str:
        """Run a program to its end, and return its output."""
        with self.running(command) as process:
            assert process.exit_code(seconds=seconds) == exit_code, process.output
        return process.output

    def migrate(self) -> None:
        self.run(f"{self.manage} migrate", seconds=10 * TIMEOUT)

    def shell(self, code: str) -> Any:
        """Run code in the application's shell, and return its variable `result`."""
        save = "import json, pathlib; pathlib.Path('result.json').write_text(json.dumps(result))"
        script = f"result = None\n{code}\n{save}"
        self.run(f"{self.manage} shell {self.shell_options} --command {shlex.quote(script)}")
        return json.loads((self.directory / "result.json").read_text())

    @contextmanager
    def serving(self, command: str) -> Iterator[None]:
        """Run a web server during the block."""
        with self.running(command):
            poll(lambda: answers(self.port), "the web server")
            yield

    @contextmanager
    def working(self, command: str) -> Iterator[Worker]:
        """Run a worker during the block; fail unless SIGTERM then stops it cleanly."""
        with self.running(command) as worker:
            yield worker
            worker.terminate()
            assert worker.exit_code(seconds=TIMEOUT) == 0

    def unfinished_tasks(self) -> int:
        """Count the tasks that are waiting, running or dead-lettered."""
        return self.shell(UNFINISHED)
