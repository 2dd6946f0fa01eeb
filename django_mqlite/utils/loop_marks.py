"""Hide the event loop that synchronous code has left marked as running in its thread.

Playwright's synchronous API runs its loop in a greenlet, and keeps the mark between its calls.
Django then refuses every query. Playwright needs the mark, so it is hidden instead of cleared.
"""

import os
import sys
from asyncio import AbstractEventLoop, _get_running_loop, _set_running_loop, current_task
from collections.abc import Callable
from functools import partial, wraps
from threading import local
from typing import Any

from django.db import connections


class _OfThread(local):
    hidden: AbstractEventLoop | None = None
    runs_tasks = is_traced = False


_thread = _OfThread()


def hide_mark() -> None:
    """Hide the mark until the next task, if there is one. Never call this in a coroutine."""
    if (loop := _get_running_loop()) is None:
        return
    _thread.hidden = loop
    _set_running_loop(None)
    if not _thread.is_traced and (greenlet := sys.modules.get("greenlet")):
        _thread.is_traced = True
        greenlet.settrace(partial(_on_switch, greenlet.gettrace()))


def _on_switch(earlier: Callable[..., object] | None, *event: object) -> None:
    """Restore the mark for a receiver or a hook that calls Playwright, or the browser would die."""
    if _get_running_loop() is None:
        _set_running_loop(_thread.hidden)
        _thread.hidden = None
    if earlier is not None:
        earlier(*event)


def _restore_mark() -> None:
    """Keep the thread's connections: under a mark, Django would open others, with no tenant."""
    loop, _thread.hidden = _thread.hidden, None
    if loop is not None:
        own = connections.all()
        _set_running_loop(loop)
        for connection in own:
            connections[connection.alias] = connection


def call_with_mark[T](function: Callable[..., T], /, *args: Any, **kwargs: Any) -> T:
    """Call a task's code with the mark that earlier code has left, and hide the mark afterwards."""
    _thread.runs_tasks = True
    if _get_running_loop() is not None:  # the caller's own, as in drain() during a browser test
        return function(*args, **kwargs)
    if _thread.hidden is not None:
        _restore_mark()
    try:
        return function(*args, **kwargs)
    finally:
        hide_mark()


def mark_prevents_queries() -> bool:
    """Return whether Django would refuse a query of a task's synchronous code.

    If the project allows such queries, its transaction may be on the connection under the mark.
    """
    if (loop := _get_running_loop()) is None or not _thread.runs_tasks:
        return False
    return current_task(loop) is None and not os.environ.get("DJANGO_ALLOW_ASYNC_UNSAFE")


def without_mark[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """Let a function that queries be called by a task that uses Playwright."""

    @wraps(function)
    def call(*args: P.args, **kwargs: P.kwargs) -> T:
        if _get_running_loop() is None or not mark_prevents_queries():
            return function(*args, **kwargs)
        hide_mark()
        try:
            return function(*args, **kwargs)
        finally:
            _restore_mark()

    return call
