"""An old transaction, and workers beside it."""

from contextlib import closing
from types import SimpleNamespace

import pytest

from django_mqlite.queue.delivery import scan_positions
from django_mqlite.queue.upkeep import next_events
from django_mqlite.transactions.notifier.wakeup import Wakeup
from django_mqlite.worker.claiming import consumer, pending_settles, queue_choice, upkeep
from django_mqlite.worker.upkeep import reaper, sweep_timer
from tests.store.postgresql.old_transaction.workers import Worker

TIMED = (
    *(consumer, pending_settles, queue_choice, upkeep),
    *(scan_positions, reaper, sweep_timer, next_events),
)


@pytest.fixture(autouse=True)
def _real_threshold(slow_search_ms):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(next_events, "SLOW_MS", slow_search_ms)
        yield


@pytest.fixture
def old(queue, first, clock, monkeypatch):
    """A session with an old snapshot. The monotonic time of workers follows the clock."""
    start = clock.now_ms()
    time = SimpleNamespace(monotonic=lambda: 1_000 + (clock.now_ms() - start) / 1_000)
    for module in TIMED:
        monkeypatch.setattr(module, "time", time)
    limits = {"MANY_ENTRIES": 500, "SOME_ENTRIES": 100, "OVERLAP": 10, "SECONDS_PER_ENTRY": 0.005}
    for name, value in limits.items():
        monkeypatch.setattr(scan_positions, name, value)
    first.sql("BEGIN ISOLATION LEVEL REPEATABLE READ")
    first.sql("SELECT 1")
    return first


@pytest.fixture
def make_worker(old):
    with closing(Wakeup("default")) as wakeup:
        yield lambda **options: Worker(wakeup, **options)
