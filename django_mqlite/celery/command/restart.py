"""Start `celery worker` again in the same process."""

import os
import sys
from collections.abc import Sequence
from typing import Any, NoReturn

from billiard.process import ORIGINAL_DIR

from ...logs import flush_streams
from ...utils.platforms import system

RESTARTED = "MQLITE_CELERY_RESTARTED"
"""The environment variable that keeps a restarted worker from repeating --purge."""


def execute(arguments: Sequence[str]) -> NoReturn:
    """Replace this process with Python and these arguments."""
    flush_streams()
    os.chdir(ORIGINAL_DIR or ".")  # --workdir may be relative
    system.restart([sys.executable, *arguments])


def restart(worker: Any) -> NoReturn:
    """Restart after a failure that would end `runworker`, but that Celery's worker survives."""
    if worker.pidlock:
        worker.pidlock.release()
    os.environ[RESTARTED] = "1"
    execute(sys.orig_argv[1:])
