"""Wait for the orphans that a worker inherits as the first process of a container.

They would stay zombies otherwise. The worker must not wait for its own subprocesses, because it
would take their exit codes away from the code that has started them.
"""

import os
from contextlib import suppress
from pathlib import Path

from ..subprocesses import started_processes


class Orphans:
    """The children of the main thread, which inherits orphans, except the known subprocesses."""

    def __init__(self) -> None:
        self._earlier = _main_thread_children()
        self._seen: set[int] = set()

    def collect(self) -> None:
        """Wait for the orphans that had ended at the last call, when nobody else has done so."""
        ended = set()
        for pid in _main_thread_children() - self._earlier:
            with suppress(ChildProcessError):
                if pid in self._seen and pid not in started_processes:
                    os.waitpid(pid, os.WNOHANG)
                elif os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT):
                    ended.add(pid)
        self._seen = ended


def _main_thread_children() -> set[int]:
    try:
        return set(map(int, Path("/proc/1/task/1/children").read_bytes().split()))
    except OSError:
        return set()
