"""A script that ends the processes of `rundev` after it has exited, even if it was killed.

Its arguments are the name and the value of an environment variable that marks the processes, and
their session. A process in another session is meant to outlive its parent.
"""

import signal
import sys
import time
from contextlib import suppress

import psutil

from django_mqlite.utils.platforms import system

KILL_AFTER = 10.0
"""Seconds between TERM and KILL."""


def end_marked(name: str, value: str, session_id: str) -> None:
    """Terminate the marked processes, and kill those that do not exit in time."""
    deadline = time.monotonic() + KILL_AFTER
    terminated = set()
    while processes := _marked(name, value, session_id):
        for process in processes:
            with suppress(psutil.Error):
                if time.monotonic() >= deadline:
                    process.kill()
                elif process.pid not in terminated:  # a second signal would abort the handlers
                    terminated.add(process.pid)
                    system.terminate(process.pid)
        time.sleep(0.05)


def session(pid: int) -> str:
    return str(system.session_of(pid))


def _marked(name: str, value: str, session_id: str) -> list[psutil.Process]:
    marked = []
    for process in psutil.process_iter():
        with suppress(psutil.Error, OSError):
            if session(process.pid) == session_id and process.environ().get(name) == value:
                marked.append(process)
    return marked


if __name__ == "__main__":
    for number in system.CONSOLE_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    sys.stdin.read()  # returns when rundev closes the pipe, or dies
    end_marked(*sys.argv[1:])
