"""A failure counts unless the signal of a shutdown has ended one of the delivery's subprocesses."""

import asyncio
from contextvars import Context
from subprocess import CalledProcessError
from types import SimpleNamespace

import pytest

from django_mqlite.queue.delivery.state import Delivery
from django_mqlite.worker import stop_signals
from django_mqlite.worker.shutdown import Shutdown

NOW = 500.0


@pytest.fixture
def scene(monkeypatch):
    """A delivery in a worker that is asked to stop now, with processes that the test describes."""
    scene = SimpleNamespace(now=NOW, delivery=Delivery(), shutdown=Shutdown(), waits=[])
    context, codes = Context(), {}

    def start(code, *, command="convert", is_read=False):
        """Start a process that has ended with this code, or that runs if the code is None."""
        codes[pid := len(codes) + 1] = code
        process = SimpleNamespace(pid=pid, args=[command], wait=lambda _: code)
        process.returncode = code if is_read else None
        context.run(stop_signals.watch_process, process)

    def fail(error):
        is_excused = context.run(stop_signals.interrupt_if_stopped, error)
        assert scene.delivery.ending.is_caused_by_shutdown == is_excused
        return is_excused

    monkeypatch.setattr(stop_signals, "time", SimpleNamespace(monotonic=lambda: scene.now))
    monkeypatch.setattr(stop_signals, "_has_ended", lambda pid: codes[pid] is not None)
    scene.shutdown.requested_at = NOW
    scene.shutdown.wait = lambda seconds: scene.waits.append((seconds, scene.delivery.own_queries))
    scene.start, scene.fail, scene.context = start, fail, context
    subprocesses = stop_signals.Subprocesses(scene.delivery, scene.shutdown)
    context.run(stop_signals.current_subprocesses.set, subprocesses)
    return scene


@pytest.mark.parametrize(
    ("code", "command", "is_excused"),
    [
        *((code, "convert", True) for code in (-15, -2, 143, 130)),
        *((code, "convert", False) for code in (0, 1, 2, 15, -9, 137, 255)),
        (255, "ffmpeg", True),
        (-15, "ffmpeg", True),
    ],
)
@pytest.mark.parametrize("source", ["process", "error", "cause in a group"])
def test_only_the_code_of_a_stop_signal_excuses_a_failure(scene, source, code, command, is_excused):
    error = CalledProcessError(code, [command])
    if source == "process":
        scene.start(None)
        scene.start(code, command=command)
        scene.start(0)
        error = BrokenPipeError()
    elif source != "error":
        (wrapper := ValueError()).__context__ = error
        error = ExceptionGroup("two", [KeyError(), wrapper])

    assert scene.fail(error) == is_excused


@pytest.mark.parametrize(
    ("failed_after", "requested_after", "wait", "is_excused"),
    [(0.5, -60, 1.5, True), (0.5, 2, 1.5, True), (0.5, 2.25, 1.5, False), (9, 8, 0, False)],
)
def test_own_signal_may_come_two_seconds_later(
    scene, failed_after, requested_after, wait, is_excused
):
    scene.start(-15, is_read=True)
    scene.start(None)
    scene.now, scene.shutdown.requested_at = NOW + failed_after, NOW + requested_after

    assert scene.fail(OSError()) == is_excused

    assert scene.waits == [(wait, 1)]  # the wait does not count toward the timeout


@pytest.mark.parametrize(("later", "is_excused"), [(9, True), (10, False)])
def test_only_the_last_ten_processes_are_kept(scene, later, is_excused):
    scene.start(-15)
    for _ in range(later):
        scene.start(None)

    assert scene.fail(OSError()) == is_excused

    assert len(scene.waits) == is_excused


@pytest.mark.parametrize("cause", ["timeout", "lost lease", "no worker"])
def test_attempt_that_was_failing_anyway_counts(scene, clock, cause):
    scene.start(-15)
    scene.delivery.start(1_000 if cause == "timeout" else None)
    clock.advance(2)
    if cause == "lost lease":
        scene.delivery.claim.lose()
    if cause == "no worker":
        scene.context.run(stop_signals.current_subprocesses.set, None)

    assert (scene.fail(CalledProcessError(-15, "convert")), scene.waits) == (False, [])


@pytest.mark.parametrize(("code", "is_excused"), [(-15, True), (1, False)])
def test_failure_of_a_coroutine_is_excused_too(scene, code, is_excused):
    error = CalledProcessError(code, "convert")

    scene.context.run(asyncio.run, stop_signals.ainterrupt_if_stopped(error))

    assert scene.delivery.ending.is_caused_by_shutdown == is_excused
