"""A worker's lease after its deadline, and the time that reapers give the worker."""

from datetime import timedelta
from types import SimpleNamespace

import pytest
from django.db import connection

from django_mqlite.exceptions import LockLost
from django_mqlite.models import Message
from django_mqlite.queue.delivery.claim import claimable_limits
from django_mqlite.queue.upkeep.sweeps import interrupt
from django_mqlite.utils.engines import engine_of
from django_mqlite.worker.upkeep import late_leases, reaper
from django_mqlite.worker.upkeep.reaper import Reaper, run_all
from django_mqlite.worker.upkeep.registry import release_all
from tests.support.operations import activate, claim_as_worker, claim_ids, reap, row_of, state_of

LEASE = 30

OPERATIONS = {
    "complete": (Message.complete, "gone"),
    "abandon": (Message.abandon, "scheduled"),
    "reject": (lambda message: message.reject("Broken"), "dead_lettered"),
    "defer": (Message.defer, "deferred"),
    "renew": (Message.renew, "locked"),
    "progress": (lambda message: message.set_progress(1), "locked"),
}


def claimed(queue, **options):
    Message.objects.enqueue(str(queue), None, **options)
    return claim_as_worker(queue)[0]


@pytest.fixture
def time(monkeypatch, clock):
    """The reapers' monotonic clock, which follows the test's."""
    time = SimpleNamespace(monotonic=lambda: clock.ms / 1_000, sleep=clock.advance)
    for module in (late_leases, reaper):
        monkeypatch.setattr(module, "time", time)
    return time


def poll(polled, message, time, seconds, *, every=None):
    """Poll until the message is released; return the seconds that took, or None."""
    started = time.monotonic()
    while time.monotonic() - started < seconds:
        wait = polled.poll()
        if state_of(message) != "locked":
            return time.monotonic() - started
        time.sleep(every or min(wait, reaper.MAX_POLL_INTERVAL))
    return None


@pytest.mark.rule("10.10")
@pytest.mark.parametrize(("operation", "state"), OPERATIONS.values(), ids=OPERATIONS)
def test_late_lease_is_valid_until_its_release(queue, clock, operation, state):
    released = claimed(queue)
    clock.advance(LEASE)
    reap()
    (late,) = claim_as_worker(queue)
    clock.advance(10 * LEASE)

    with pytest.raises(LockLost):
        operation(released)
    operation(late)

    assert state_of(late) == state


@pytest.mark.rule("10.10")
def test_late_lease_can_be_interrupted_without_counting(queue, clock):
    late = claimed(queue)
    clock.advance(LEASE)

    interrupt("default", [late.lease], reason="shutdown")

    assert (state_of(late), row_of(late)["delivery_count"]) == ("active", 0)


@pytest.mark.rule("10.10")
@pytest.mark.parametrize("limit", ["max_in_flight", "max_in_flight_per_key"])
def test_late_lease_keeps_its_slot(make_queue, clock, limit):
    make_queue("jobs", **{limit: 1})
    key = {"limit_key": "a"} if limit.endswith("key") else {}
    late, waiting = claimed("jobs", **key), Message.objects.enqueue("jobs", None, **key)
    clock.advance(LEASE)

    assert claim_ids("jobs") == []
    assert all(own.opens_at > clock.ms for own in claimable_limits("default").values())
    late.complete()
    assert claim_ids("jobs") == [waiting.pk]


@pytest.mark.rule("10.11")
def test_silent_worker_loses_its_lease_soon_after_the_deadline(queue, time):
    assert poll(Reaper("default"), claimed(queue), time, 60) == pytest.approx(30.5, abs=0.11)


@pytest.mark.rule("10.11")
@pytest.mark.parametrize(("stall", "released_after"), [(4, 10), (12, 13), (300, LEASE)])
def test_stall_does_not_count_against_a_worker(queue, time, stall, released_after):
    polled, message = Reaper("default"), claimed(queue)
    assert poll(polled, message, time, 21) is None

    time.sleep(stall)

    assert poll(polled, message, time, 60) == pytest.approx(released_after, abs=0.11)


@pytest.mark.rule("10.11")
def test_grace_period_ends_on_a_database_that_always_stalls(queue, time):
    assert poll(Reaper("default"), claimed(queue), time, 1_000, every=5) > 2 * LEASE


@pytest.mark.rule("10.11")
def test_renewal_ends_the_grace_period(queue, time):
    message = claimed(queue)
    time.sleep(LEASE)
    polled = Reaper("default")
    assert poll(polled, message, time, 4) is None

    message.renew()

    assert poll(polled, message, time, 60) == pytest.approx(30.5, abs=0.11)


@pytest.mark.rule("10.11")
def test_reaper_never_releases_a_delivery_of_its_own_process(queue, time):
    polled, message = Reaper("default"), claimed(queue)
    polled.late_leases.own_tokens = lambda: {message.claimed_token}

    assert poll(polled, message, time, 2 * LEASE, every=1) is None


@pytest.mark.rule("10.11")
def test_single_run_of_the_reaper_waits_and_then_releases(queue, time):
    claimed(queue)
    time.sleep(LEASE)
    started = time.monotonic()

    assert run_all("default")["leases released"] == 1
    assert time.monotonic() - started == pytest.approx(
        late_leases.START_GRACE[engine_of(connection).name], abs=0.11
    )


@pytest.mark.rule("10.2")
def test_repeated_crash_gets_the_backoff_of_the_queue(make_queue, clock):
    make_queue("jobs", backoff_base=10, backoff_max=50, max_attempts=5)
    message, delays = Message.objects.enqueue("jobs", None), []

    while claim_as_worker("jobs"):
        release_all("default", "w1", "it was killed")
        if state_of(message) == "scheduled":
            delays.append((row_of(message)["visible_at"] - clock.now) // timedelta(seconds=1))
            clock.advance(delays[-1])
            activate()

    assert (delays, state_of(message)) == ([20, 40, 50], "dead_lettered")
