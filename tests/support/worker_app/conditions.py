"""Conditions that a test sets for all of its processes, including the children of a supervisor."""

import importlib
import json
import mmap
import os
import struct
import time
from contextlib import ExitStack
from pathlib import Path
from typing import NoReturn

from django_mqlite.timing import use_clock

CLOCK = "MQLITE_TEST_SHARED_CLOCK"
"""The variable with the file of a SharedClock."""

CONSTANTS = "MQLITE_TEST_SHARED_CONSTANTS"
"""The variable with other constants of the package, as JSON: {"worker.module.NAME": value}."""

SLOW_EXIT = "MQLITE_TEST_SLOW_EXIT"
"""The variable that delays os._exit() by a second, as a busy machine can."""

_until_exit = ExitStack()


class SharedClock:
    """A clock that only moves when it is set: the eight bytes of a file that all processes map."""

    def __init__(self, path: Path) -> None:
        with path.open("r+b") as file:
            self._map = mmap.mmap(file.fileno(), 8)

    def now_ms(self) -> int:
        return struct.unpack("<q", self._map[:8])[0]

    def set(self, ms: int) -> None:
        self._map[:8] = struct.pack("<q", ms)

    def advance(self, seconds: float) -> None:
        self.set(self.now_ms() + round(seconds * 1_000))


def apply_conditions() -> None:
    """Apply the conditions of the environment to this process."""
    if CLOCK in os.environ:
        _until_exit.enter_context(use_clock(SharedClock(Path(os.environ[CLOCK]))))
    for path, value in json.loads(os.environ.get(CONSTANTS, "{}")).items():
        set_constant(path, value)
    if SLOW_EXIT in os.environ:
        _delay_exit()


def set_constant(path: str, value: object) -> None:
    """Replace a constant of the package, such as "worker.processes.supervisor.KILL_AFTER"."""
    module_name, _, name = path.rpartition(".")
    module = importlib.import_module(f"django_mqlite.{module_name}")
    assert hasattr(module, name), path
    setattr(module, name, value)


def _delay_exit() -> None:
    exit_now = os._exit

    def exit_slowly(code: int) -> NoReturn:
        time.sleep(1)
        exit_now(code)

    os._exit = exit_slowly
