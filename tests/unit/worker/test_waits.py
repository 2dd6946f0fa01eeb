"""After a full claim, the main loop waits a little so that one commit settles many handlers."""

from types import SimpleNamespace

import pytest

from django_mqlite.worker.claiming import waits


@pytest.fixture
def wait_after_claim(monkeypatch):
    """Return the milliseconds of the wait after a claim, which took 2 ms by default."""

    def wait(*, ends_at, cpu_share, started=None, claim_seconds=0.002):
        clock = SimpleNamespace(ms=0)

        def wait_for_all(seconds):
            clock.ms = min(clock.ms + max(1, round(seconds * 1_000)), max(ends_at))
            return sum(end <= clock.ms for end in ends_at)

        time = SimpleNamespace(
            monotonic=lambda: clock.ms / 1_000, process_time=lambda: clock.ms / 1_000 * cpu_share
        )
        monkeypatch.setattr(waits, "time", time)
        pool = SimpleNamespace(wait_for_all=wait_for_all, prefetch=SimpleNamespace(messages=()))
        loop = waits.Waits(SimpleNamespace(wait=lambda seconds, for_messages: True), pool)
        loop.gather(claim_seconds, started=started or len(ends_at))
        loop.wait(1, for_messages=False)
        return clock.ms

    return wait


def test_loop_waits_for_all_handlers_while_they_keep_the_process_busy(wait_after_claim):
    assert wait_after_claim(ends_at=range(1, 9), cpu_share=0.9) == 8


def test_loop_refills_slots_soon_while_handlers_wait_for_others(wait_after_claim):
    assert wait_after_claim(ends_at=range(1, 9), cpu_share=0.2) == 2


@pytest.mark.parametrize("claim_seconds", [0.002, 0.009, 0.05])
def test_busy_wait_is_limited(wait_after_claim, claim_seconds):
    assert wait_after_claim(ends_at=[1, 60_000], cpu_share=1, claim_seconds=claim_seconds) == 20


def test_long_computation_of_an_earlier_claim_delays_no_quick_handlers(wait_after_claim):
    assert wait_after_claim(ends_at=[1, 1, 1, 60_000], cpu_share=1, started=3) == 2
