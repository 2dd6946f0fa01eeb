"""Call a function as another Unix user, from whom processes may be hidden."""

import ctypes
import os
import pickle
import subprocess
import sys
from collections.abc import Callable
from typing import Any

import pytest

from tests.support.source import ROOT

CLONE_NEWNS = 0x00020000
NOBODY = 65534
NOT_ALLOWED = 3


def result_as_another_user(function: Callable[[], Any], *, hidepid: int) -> Any:
    """Return what `function` returns in a new process of that user, whose /proc has `hidepid`."""
    command = [sys.executable, "-m", __name__, str(hidepid)]
    process = subprocess.run(
        command, cwd=ROOT, input=pickle.dumps(function), stdout=subprocess.PIPE, check=False
    )
    if process.returncode == NOT_ALLOWED:
        pytest.skip("NOT TESTED: this container cannot mount /proc")
    assert process.returncode == 0, "the function failed as the other user"
    return pickle.loads(process.stdout)


def _mount_proc(hidepid: str) -> None:
    """Mount /proc for this process alone."""
    if ctypes.CDLL(None).unshare(CLONE_NEWNS) != 0:
        sys.exit(NOT_ALLOWED)
    for command in (
        ["mount", "--make-rprivate", "/"],
        ["mount", "-t", "proc", "-o", f"hidepid={hidepid}", "proc", "/proc"],
    ):
        subprocess.run(command, check=True)


def _main(hidepid: str) -> None:
    function = pickle.load(sys.stdin.buffer)
    function()  # load its imports now: the other user may have no access to Python's library
    _mount_proc(hidepid)
    os.setgroups([])
    os.setresgid(NOBODY, NOBODY, NOBODY)
    os.setresuid(NOBODY, NOBODY, NOBODY)
    pickle.dump(function(), sys.stdout.buffer)


if __name__ == "__main__":
    _main(*sys.argv[1:])
