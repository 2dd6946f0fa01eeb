"""Handlers whose first delivery kills a thread of the worker, as timeout libraries can."""

import ctypes
import sys
import threading
from functools import partial

from django_mqlite import handler
from django_mqlite.models import Message
from django_mqlite.worker.running import executor

from .models import Effect, effect_of
from .waiting import LONGEST_WAIT, wait_for_condition


def is_idle(thread: threading.Thread) -> bool:
    frame = sys._current_frames().get(thread.ident)
    return frame is not None and frame.f_code.co_name in ("work", "_work")


def kill_threads(name: str) -> None:
    """Raise SystemExit in the other threads whose name starts so, once they are idle and wake."""
    for thread in threading.enumerate():
        if thread.name.startswith(name) and thread is not threading.current_thread():
            wait_for_condition(partial(is_idle, thread))
            ctypes.pythonapi.PyThreadState_SetAsyncExc(
                ctypes.c_ulong(thread.ident), ctypes.py_object(SystemExit)
            )


def die() -> None:
    raise SystemExit


@handler("kills-own-thread")
def die_after_the_handler(message: Message) -> None:
    """Let the thread die in the worker's own code, where no delivery catches errors."""
    Effect.objects.create(**effect_of(message))
    if message.delivery_count == 1:
        executor.clean_up_connections = die


@handler("kills-idle-thread")
def kill_the_idle_thread(message: Message) -> None:
    """Kill the other thread, and enqueue a message that wakes it."""
    Effect.objects.create(**effect_of(message))
    if message.delivery_count == 1:
        kill_threads("mqlite-handler")
        Message.objects.enqueue("noop", {})
        threading.Event().wait(LONGEST_WAIT)


@handler("kills-sync-thread")
async def kill_the_thread_between_calls(message: Message) -> None:
    await Effect.objects.acreate(**effect_of(message))
    if message.delivery_count == 1:
        kill_threads("mqlite-sync")
        await Effect.objects.acount()
