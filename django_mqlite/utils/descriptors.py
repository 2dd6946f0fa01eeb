"""Detect that a process has used up its file descriptors."""

import errno
import os
from contextlib import ExitStack

SPARE_FILES = 8
"""The descriptors that a task needs to connect to the database and start a subprocess."""


def can_open_files() -> bool:
    with ExitStack() as files:
        try:
            for _ in range(SPARE_FILES):
                files.callback(os.close, os.open(os.devnull, os.O_RDONLY))
        except OSError as error:
            return error.errno != errno.EMFILE
    return True
