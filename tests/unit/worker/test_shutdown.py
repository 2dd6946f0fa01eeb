"""A request to shut down; its signals are tested with real workers."""

import signal
from functools import partial
from itertools import count
from types import SimpleNamespace

import pytest

from django_mqlite.worker import shutdown as module
from django_mqlite.worker.shutdown import Shutdown, shutdown_on_signals
from tests.support.waiting import wait_until


def test_shutdown_request_wakes_every_loop():
    shutdown, calls = Shutdown(), []
    shutdown.on_request(lambda: calls.append("first"))
    shutdown.on_request(lambda: calls.append("second"))
    assert not shutdown.requested
    assert not shutdown.wait(0)

    shutdown.request()

    assert shutdown.requested
    assert shutdown.wait(60)
    assert calls == ["first", "second"]


@pytest.mark.parametrize(
    ("second", "gap", "codes"),
    [
        (signal.SIGINT, 0.09, []),
        (signal.SIGINT, 0.11, [130]),
        (signal.SIGTERM, 4.9, []),
        (signal.SIGTERM, 5, [143]),
    ],
)
def test_quickly_repeated_signals_count_as_one(monkeypatch, second, gap, codes):
    now, shutdown, exits = [100.0], Shutdown(), []
    monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: now[0]))
    monkeypatch.setattr(shutdown, "exit_now", exits.append)

    with shutdown_on_signals(shutdown):
        signal.raise_signal(signal.SIGTERM)
        wait_until(lambda: shutdown.requested, "the first signal")
        now[0] += gap
        signal.raise_signal(second)

    assert exits == codes


def test_first_signal_does_not_exit_when_a_handler_holds_the_gil(monkeypatch):
    shutdown, exits = Shutdown(), []
    monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=count(step=10).__next__))
    monkeypatch.setattr(shutdown, "exit_now", exits.append)

    with shutdown_on_signals(shutdown):
        signal.raise_signal(signal.SIGTERM)

    assert (shutdown.requested, shutdown.signaled, exits) == (True, True, [])


def test_later_requests_can_only_shorten_the_timeout(monkeypatch):
    now, shutdown, left = [100.0], Shutdown(), []
    monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: now[0]))

    for seconds in (60, 60, 7, 20):
        shutdown.request_within(seconds)
        now[0] += 2
        left.append(shutdown.seconds_left(25))

    assert left == [23, 21, 5, 3]
    assert (shutdown.failed, shutdown.signaled) == (False, False)


def test_failure_outlasts_a_later_request():
    shutdown = Shutdown()

    shutdown.request(failed=True)
    shutdown.request()

    assert shutdown.failed


def test_immediate_exit_calls_back_and_flushes_first(monkeypatch):
    shutdown, steps = Shutdown(), []
    monkeypatch.setattr(module, "os", SimpleNamespace(_exit=steps.append))
    monkeypatch.setattr(module, "logging", SimpleNamespace(shutdown=lambda: steps.append("logs")))
    monkeypatch.setattr(module, "flush_streams", lambda: steps.append("streams"))
    monkeypatch.setattr(module, "call_briefly", lambda function, _: function())
    shutdown.on_request(lambda: steps.append("request"))
    shutdown.on_exit_now(lambda: steps.append("callback"))

    shutdown.exit_now(7)

    assert steps == ["callback", "logs", "streams", 7]


def test_other_signals_are_ignored_and_handlers_restored(request):
    shutdown, own = Shutdown(), lambda *_: None
    for number in (signal.SIGTERM, signal.SIGINT):
        request.addfinalizer(partial(signal.signal, number, signal.signal(number, own)))

    with shutdown_on_signals(shutdown, [signal.SIGINT]):
        signal.raise_signal(signal.SIGTERM)

    assert (shutdown.requested, signal.set_wakeup_fd(-1)) == (False, -1)
    assert list(map(signal.getsignal, (signal.SIGTERM, signal.SIGINT))) == [own, own]


@pytest.mark.skipif(not hasattr(signal, "pthread_sigmask"), reason="only POSIX can fork")
@pytest.mark.parametrize("after_fork", [module._unblock_signals, module._reset_signals])
def test_signals_are_blocked_until_a_fork_has_default_handlers(after_fork):
    def is_blocked():
        return signal.SIGTERM in signal.pthread_sigmask(signal.SIG_BLOCK, [])

    with shutdown_on_signals(Shutdown()):
        module._block_signals()
        was_blocked = is_blocked()
        after_fork()
        are_reset = {
            signal.getsignal(signal.SIGTERM) == signal.SIG_DFL,
            signal.set_wakeup_fd(-1) < 0,
        }

    assert (was_blocked, is_blocked()) == (True, False)
    assert are_reset == {after_fork is module._reset_signals}
