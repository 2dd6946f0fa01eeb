"""A script that ends the processes of `rundev` after it has exited, even if it was killed.

Its arguments are the name and the value of an environment variable that marks the processes, and
their session. A process in another session is meant to outlive its parent.
"""

import os
import sys
import time
from contextlib import suppress

import psutil

KILL_AFTER = 10.0
"""Seconds between TERM and KILL."""


def end_marked(name: str, value: str, session: int) -> None:
    """Terminate the marked processes, and kill those that do not exit in time."""
    deadline = time.monotonic() + KILL_AFTER
    terminated = set()
    while processes := _marked(name, value, session):
        for process in processes:
            with suppress(psutil.Error):
                if time.monotonic() >= deadline:
                    process.kill()
                elif process.pid not in terminated:  # a second signal would abort the handlers
                    terminated.add(process.pid)
                    process.terminate()
        time.sleep(0.05)


def _marked(name: str, value: str, session: int) -> list[psutil.Process]:
    marked = []
    for process in psutil.process_iter():
        with suppress(psutil.Error, OSError):
            if os.getsid(process.pid) == session and process.environ().get(name) == value:
                marked.append(process)
    return marked


if __name__ == "__main__":
    sys.stdin.read()  # returns when rundev closes the pipe, or dies
    end_marked(sys.argv[1], sys.argv[2], int(sys.argv[3]))
