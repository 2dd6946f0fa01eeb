"""A request to shut down; its signals are tested with real workers."""

import signal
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
    now, shutdown, exits = [0.0], Shutdown(), []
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

    assert (shutdown.requested, exits) == (True, [])
