"""Run the web server and a worker as child processes, until a signal or the server ends them."""

import os
import secrets
import shutil
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from subprocess import PIPE, Popen
from tempfile import TemporaryDirectory

from django.conf import settings
from django.db import Error, connections

from django_mqlite.exceptions import MqliteError
from django_mqlite.models import Queue
from django_mqlite.queue.upkeep.copies import refusal
from django_mqlite.transactions.schema_check import check_migrated
from django_mqlite.utils.backoff import doubled
from django_mqlite.utils.platforms import system
from django_mqlite.worker.processes.project_files import project_files, project_roots
from django_mqlite.worker.processes.readiness import READY_FILE
from django_mqlite.worker.shutdown import Shutdown, shutdown_on_signals

from . import process_guard

MARK = "MQLITE_RUNDEV"
"""The environment variable by which the guard finds the processes."""

POLL_INTERVAL = 0.5
"""Seconds between two checks of the processes."""

MAX_PAUSE = 10.0
"""The longest pause before a restart. A process that has run this long restarts at once."""


class RestartingProcess:
    """A process that starts again after an exit, once the cause may have been fixed.

    Both reloaders exit on some errors, such as a syntax error in the settings. `state` returns what
    the developer can fix; the process starts when that differs from the state at its last start.
    It returns None while a start would only repeat the last error.

    A process that has created `ready_file` was able to start, so it restarts without a change.
    """

    def __init__(
        self,
        start: Callable[[], Popen[bytes]],
        state: Callable[[], object],
        ready_file: Path | None = None,
    ) -> None:
        self.has_restarted = False
        self.is_stopped = False
        """True if the process has exited, and waits for a change."""
        self._start = start
        self._state = state
        self._ready_file = ready_file
        self._started_with = state()
        self._started_at = time.monotonic()
        self._failures = 0
        self._restart_at: float | None = None
        self.process = start()

    def poll(self) -> bool:
        """Restart the process if that may help; return True if it has just become stopped."""
        if self.process.poll() is None:
            return False
        if self._ready_file and self._ready_file.exists():
            self._ready_file.unlink()
            self._schedule_restart()
        was_stopped, state = self.is_stopped, self._state()
        has_changed, self._started_with = state != self._started_with, state
        is_due = self._restart_at is not None and time.monotonic() >= self._restart_at
        self.is_stopped = state is None or (self._restart_at is None and not has_changed)
        if not self.is_stopped and (has_changed or is_due):
            self.has_restarted = True
            self._started_at, self._restart_at = time.monotonic(), None
            self.process = self._start()
        return self.is_stopped and not was_stopped

    def _schedule_restart(self) -> None:
        """Double the pause while the process keeps failing soon after its start."""
        now = time.monotonic()
        has_failed_soon = self.process.returncode != 0 and now - self._started_at < MAX_PAUSE
        pause = doubled(self._failures, first=1.0, longest=MAX_PAUSE) if has_failed_soon else 0
        self._failures = self._failures + 1 if has_failed_soon else 0
        self._restart_at = now + pause


def run_together(
    server_command: Sequence[str],
    worker_command: Sequence[str],
    *,
    using: str,
    is_burst: bool,
    warn: Callable[[str], None],
) -> int:
    """Run both commands until TERM or INT, and return 0; return 1 if the server cannot start.

    The children stay in the terminal's process group and share its input, so that debuggers work.
    """
    shutdown = Shutdown()
    code = partial(project_files, project_roots())
    with (
        shutdown_on_signals(shutdown),
        TemporaryDirectory(prefix="mqlite-") as directory,
        _guarded() as environment,
    ):
        shutdown.on_exit_now(partial(shutil.rmtree, directory, ignore_errors=True))
        ready_file = Path(directory, "ready")
        environment[READY_FILE] = str(ready_file)
        server = RestartingProcess(lambda: Popen(server_command, env=environment), code)  # noqa: S603 - manage.py
        start_worker = partial(_start_worker, worker_command, environment)
        state = partial(_worker_state, using, code, code())
        worker = RestartingProcess(start_worker, state, None if is_burst else ready_file)
        while not shutdown.wait(POLL_INTERVAL):
            if server.poll():
                if not server.has_restarted:  # no edit caused it: the port may be in use
                    break
                warn("The server has stopped. It restarts when you change the code.")
            if worker.poll():
                warn(_why_no_worker(using))
        for child in (server, worker):
            if child.process.poll() is None:
                system.terminate(child.process.pid)
        for child in (server, worker):
            child.process.wait()
    return 0 if shutdown.requested or server.process.returncode == 0 else 1


def _start_worker(command: Sequence[str], environment: dict[str, str]) -> Popen[bytes]:
    """Start the worker so that Ctrl-C and the TERM that follows it do not abort its handlers."""
    with system.blocking_ctrl_c():
        return Popen(command, env=environment)  # noqa: S603 - manage.py


def _worker_state(
    using: str, code: Callable[[], dict[str, int]], first_files: dict[str, int]
) -> object:
    """Return the project's files and, if the database is ready for a worker, its queues.

    On a copy, no edit helps except one of the settings, which this process does not read again.
    """
    files = code()
    try:
        check_migrated(connections[using])
        if refusal(using):
            module = sys.modules.get(settings.SETTINGS_MODULE)
            path = os.path.realpath(getattr(module, "__file__", ""))
            return None if files.get(path) == first_files.get(path) else (files, None)
        return files, set(Queue.objects.using(using).values_list("name", flat=True))
    except Error, MqliteError:
        return files, None
    finally:
        connections.close_all()  # developers replace their database


def _why_no_worker(using: str) -> str:
    with suppress(Error, MqliteError), closing(connections[using]):
        if refusal(using):
            return (
                "The site runs without a worker, because the database seems to be a copy. The "
                "worker starts after `manage.py mqlite clear-copy` or `adopt-copy`."
            )
    return "The worker has stopped. It restarts when you change the code or migrate."


@contextmanager
def _guarded() -> Iterator[dict[str, str]]:
    """Return an environment whose processes end with the block, or with this process."""
    value = secrets.token_hex(8)
    session = process_guard.session(os.getpid())
    command = [sys.executable, "-P", "-m", process_guard.__name__, MARK, value, session]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, sys.path))}
    with Popen(command, stdin=PIPE, env=environment, **system.DETACHED):  # noqa: S603 - the guard
        yield {**os.environ, MARK: value}
