"""A command in a terminal or console of its own, whose keys a test can press."""

import os
import secrets
import signal
import subprocess
import sys
from contextlib import suppress

import psutil

from tests.platforms.jobs import CREATE_SUSPENDED, Job
from tests.support.source import ROOT
from tests.support.waiting import PATIENCE, wait_until

MARK = "MQLITE_TEST_CONSOLE"


class Console:
    def __init__(self, command, directory, *, shell=False, **environment):
        self.mark = secrets.token_hex(4)
        self.log = directory / f"{self.mark}.log"
        options = {"start_new_session": True}
        if psutil.WINDOWS:
            options = {"creationflags": subprocess.CREATE_NO_WINDOW | CREATE_SUSPENDED}
        with self.log.open("wb") as log:
            self.popen = subprocess.Popen(
                command,
                shell=shell,
                cwd=directory,
                env={**user_environment(), MARK: self.mark, **environment},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                **options,
            )
        self._job = Job(self.popen.pid) if psutil.WINDOWS else None

    @property
    def output(self):
        return self.log.read_text(errors="replace")

    def wait_for(self, text, count=1):
        self.wait_until(lambda: self.output.count(text) >= count, f"{text!r} in the output")

    def wait_until(self, condition, what):
        try:
            wait_until(lambda: condition() or self._has_ended(), what)
        finally:
            assert condition(), f"no {what}:\n{self.output}"

    def _has_ended(self):
        return self.popen.poll() is not None and not self.processes()

    def press(self, key):
        """Send "Ctrl-C" or, on Windows, "Ctrl-Break" to all processes of the console."""
        if psutil.WINDOWS:
            command = [sys.executable, "-m", "tests.platforms.keyboard", key, str(self.popen.pid)]
            subprocess.run(command, cwd=ROOT, check=True, capture_output=True)
        else:
            os.killpg(self.popen.pid, {"Ctrl-C": signal.SIGINT}[key])

    def processes(self):
        processes = []
        for pid in self._job.pids() if self._job else psutil.pids():
            with suppress(psutil.Error, OSError):
                process = psutil.Process(pid)
                if self._job or process.environ().get(MARK) == self.mark:
                    processes.append(process)
        return processes

    def exit_code(self):
        """Wait until the command and all processes that it has started have ended."""
        try:
            code = self.popen.wait(PATIENCE)
            wait_until(lambda: not self.processes(), "all processes to end")
        except subprocess.TimeoutExpired, AssertionError:
            left = [process.cmdline() for process in self.processes()]
            raise AssertionError(f"still running: {left}\n{self.output}") from None
        return code

    def ends_well(self):
        assert self.exit_code() == 0, self.output
        assert "Traceback" not in self.output, self.output
        return True

    def close(self):
        for process in self.processes():
            with suppress(psutil.Error):
                process.kill()
        self.popen.wait()


def user_environment():
    environment = {**os.environ, "PYTHONUNBUFFERED": "1"}
    environment.pop("DJANGO_SETTINGS_MODULE", None)
    return environment
