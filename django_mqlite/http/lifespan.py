"""The start and the shutdown of the broker inside a project's ASGI server."""

import asyncio
import signal
from collections.abc import Awaitable, Callable, Mapping, MutableMapping
from contextlib import suppress
from functools import partial
from threading import current_thread, main_thread
from types import FrameType
from typing import Any, Protocol

from ..utils.platforms import system

Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[MutableMapping[str, Any]]]
Send = Callable[[Mapping[str, Any]], Awaitable[None]]
Application = Callable[[Scope, Receive, Send], Awaitable[None]]


class Served(Protocol):
    """The broker, in front of the project's application if there is one."""

    application: Application | None

    def end_polls(self) -> None: ...

    def close(self) -> None: ...


async def lifespan(app: Served, scope: Scope, receive: Receive, send: Send) -> None:
    """Handle the start and the end of the server, with the application if it does so, too."""
    answered = False

    async def observed() -> MutableMapping[str, Any]:
        event = await receive()
        if event["type"] == "lifespan.startup":
            _end_polls_on_signals(app.end_polls)
        else:
            app.close()
        return event

    async def answer(event: Mapping[str, Any]) -> None:
        nonlocal answered
        answered = True
        await send(event)

    if app.application is not None:
        try:
            await app.application(scope, observed, answer)
            return
        except Exception:
            if answered:
                raise
    # Django's application refuses lifespan events before it reads one.
    while (event := await observed())["type"] == "lifespan.startup":
        await send({"type": "lifespan.startup.complete"})
    await send({"type": f"{event['type']}.complete"})


def _end_polls_on_signals(end_polls: Callable[[], None]) -> None:
    """End polls when the server has to stop, because it first waits for its requests."""
    if current_thread() is not main_thread():
        return
    loop = asyncio.get_running_loop()

    def signaled(previous: Callable[..., object], number: int, frame: FrameType | None) -> None:
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(end_polls)
        previous(number, frame)

    for number in (signal.SIGTERM, *system.CONSOLE_SIGNALS):
        previous = signal.getsignal(number)
        if callable(previous):
            signal.signal(number, partial(signaled, previous))
