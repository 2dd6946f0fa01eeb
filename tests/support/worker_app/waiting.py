"""What handlers and tests wait for: a file that a test makes, or a condition."""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from threading import current_thread, main_thread
from typing import Any

from tests.support.waiting import PATIENCE

LONGEST_WAIT = 5 * PATIENCE
"""Seconds: a test gives up before its handler does."""


def wait_for(path: Path) -> None:
    wait_for_condition(path.exists)


def insist_on(path: Path) -> None:
    """Write `started.1` beside the file, and wait for the file despite a discard.

    In a main thread, wait for the discard's exception first, so that it cannot hit later code.
    """
    if not path.exists() and current_thread() is main_thread():
        with suppress(BaseException):
            path.with_name("started.1").touch()
            wait_for_condition(lambda: False)
    path.with_name("started.1").touch()
    wait_for(path)


def wait_for_condition(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + LONGEST_WAIT
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {LONGEST_WAIT:g} s in vain")
        time.sleep(0.01)


async def wait_until_cancelled(steps: dict[str, Any]) -> None:
    touch(f"{steps['started']}.1")
    try:
        await asyncio.sleep(LONGEST_WAIT)
    except asyncio.CancelledError:
        touch(steps["ended"])
        raise


def touch(path: str) -> None:
    Path(path).touch()
