"""Sample the stacks of running handlers, for heartbeats and timeouts. No variable is read."""

import sys
from collections.abc import Iterable, Iterator
from itertools import dropwhile
from traceback import StackSummary, walk_stack
from types import FrameType
from typing import Any

from ... import timing
from ...models import Message
from ...queue.delivery.state import Delivery
from ...queue.lists.members import leased
from ...timing import epoch_ms
from ...utils.tracebacks import Place

MIN_RUN_MS = 1_000
"""Shorter deliveries are not sampled, so a worker with quick tasks stores nothing."""

MAX_SAMPLED = 100
MAX_FRAMES = 40
MAX_FRAME_LENGTH = 400

CALLERS = ("django_mqlite", "threading", "asyncio", "asgiref", "concurrent", "contextlib", "celery")
"""The packages whose frames are left out at the beginning of a stack."""

EXECUTOR = "django_mqlite.worker.running.executor"


def sample_stacks(running: Iterable[Message]) -> dict[str, list[str]]:
    """Return the stacks of the oldest deliveries, each with the fingerprints of their leases."""
    latest = timing.now_ms() - MIN_RUN_MS
    sampled = [message for message in running if epoch_ms(message.claimed_at) <= latest]
    stacks: dict[str, list[str]] = {}
    for message in sorted(sampled, key=lambda message: message.claimed_at)[:MAX_SAMPLED]:
        text = _formatted(_frames(message.delivery))
        # After the end, the thread may already run another delivery.
        leases = [lease for own in leased([message]) if (lease := own.lease_fingerprint)]
        if text and leases and not message.delivery.has_ended:
            stacks.setdefault(text, []).extend(leases)
    return stacks


def current_stack(delivery: Delivery) -> list[Place]:
    """Return the stack of the delivery's code, the outermost frame first."""
    return [
        Place(_module(frame), frame.f_code.co_filename, frame.f_code.co_name, frame.f_lineno or 0)
        for frame in _frames(delivery)
    ]


def _frames(delivery: Delivery) -> list[FrameType]:
    threads = sys._current_frames()  # noqa: SLF001
    if (coroutine := delivery.code.coroutine) is None:
        return _without_callers(_below(threads.get(delivery.code.thread or 0)))
    if coroutine.cr_running:  # it is blocking the event loop
        stacks = (stack for stack in map(_below, threads.values()) if coroutine.cr_frame in stack)
        return _without_callers(next(stacks, []))
    frames = _without_callers(list(_awaited(coroutine)))
    if frames and _module(frames[-1]) == "asgiref.sync":
        frames += _without_callers(_below(threads.get(delivery.code.sync_thread or 0)))
    return frames


def _below(innermost: FrameType | None) -> list[FrameType]:
    """Return the frames of a thread, the outermost first."""
    return [frame for frame, _line in walk_stack(innermost)][::-1] if innermost else []


def _awaited(coroutine: Any) -> Iterator[FrameType]:
    while frame := getattr(coroutine, "cr_frame", None):
        yield frame
        coroutine = coroutine.cr_await


def _without_callers(frames: list[FrameType]) -> list[FrameType]:
    """Return the frames from the project's code on, or all of the delivery if it has none."""
    own = list(dropwhile(lambda frame: _module(frame) != EXECUTOR, frames)) or frames
    return list(dropwhile(lambda frame: _module(frame).partition(".")[0] in CALLERS, own)) or own


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _formatted(frames: list[FrameType]) -> str:
    try:
        parts = StackSummary.extract((frame, frame.f_lineno) for frame in frames).format()
    except Exception:  # noqa: BLE001 - a module's loader may raise anything for its source
        return ""
    if len(parts) > MAX_FRAMES:
        parts[MAX_FRAMES // 2 : -MAX_FRAMES // 2] = ["  …"]
    return "\n".join(part[:MAX_FRAME_LENGTH].rstrip() for part in parts)
