"""Let `rundev` distinguish a worker that has exited from one that could not start."""

import os
from contextlib import suppress
from pathlib import Path

READY_FILE = "MQLITE_READY_FILE"
"""The environment variable with the path of the file that report_ready() creates."""


def report_ready() -> None:
    """Report that this process can run handlers."""
    if path := os.environ.get(READY_FILE):
        with suppress(OSError):  # rundev has exited
            Path(path).touch()
