"""Notice that an ASGI server has to stop, which ASGI reports late or not at all."""

import asyncio
import signal
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from threading import current_thread, main_thread
from types import FrameType

from .platforms import system


def call_on_stop_signal(callback: Callable[[], None]) -> None:
    """Have the running loop call `callback` after TERM or INT. The server's handlers still run."""
    if current_thread() is not main_thread():
        return
    loop = asyncio.get_running_loop()

    def signaled(previous: Callable[..., object], number: int, frame: FrameType | None) -> None:
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(callback)
        previous(number, frame)

    for number in (signal.SIGTERM, *system.CONSOLE_SIGNALS):
        previous = signal.getsignal(number)
        if callable(previous):
            signal.signal(number, partial(signaled, previous))
