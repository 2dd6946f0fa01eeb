"""The timeout of a handler in drain(): the failure that a worker records, inside TestCase too."""

import asyncio
from functools import partial

import pytest
from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group

from django_mqlite import Reject, enqueue, handler
from django_mqlite.models import DeadLetter, Message
from django_mqlite.testing import drain
from django_mqlite.worker.running.watcher import Watcher
from tests.support.operations import state_of
from tests.support.steps import ASYNC_FLAVOURS, FLAVOURS, enqueue_flavour, run_worker

from .conftest import DRAINS, WORKER
from .products import sampled_product

OVERDUE = ("builtins.TimeoutError", "the attempt ran longer than its timeout, {:g} s")


@pytest.fixture(params=DRAINS)
def run(request):
    return request.param


@pytest.fixture
def end_of(monkeypatch, make_queue):
    """Deliver a message once; return the recorded errors and the names that were written."""

    def deliver(run, flavour, steps, timeout, lease=30):
        monkeypatch.setattr("tests.support.steps.steps", steps)
        lease = 300 if flavour == "atomic" else lease  # which nothing renews in a transaction
        make_queue("default", max_attempts=1, lock_duration=lease)
        enqueue_flavour(flavour, timeout=timeout)
        run()
        assert not Message.objects.exclude(state__in=["completed", "dead_lettered"]).exists()
        errors = [error for dead in DeadLetter.objects.all() for error in dead.errors]
        names = "".join(Group.objects.order_by("name").values_list("name", flat=True))
        return [(error["class"], error["message"]) for error in errors], names

    return deliver


def make(name):
    Group.objects.create(name=name)


ENDINGS = [
    pytest.param(59, None, False, id="in time"),
    pytest.param(121, None, False, id="returns late"),
    pytest.param(121, Reject("Broken"), True, id="rejects late"),
    pytest.param(121, SystemExit(3), True, id="exits late"),
    pytest.param(-7_200, None, False, id="clock set back"),
    # Real time counts too, so this case needs a machine that takes less than a second.
    pytest.param(119, None, False, id="just in time", marks=pytest.mark.exhaustive),
]


@pytest.mark.rule("8.5")
@pytest.mark.rule("14.1")
@pytest.mark.rule("14.6")
@pytest.mark.parametrize(
    ("run", "seconds", "raised", "fails", "flavour"), sampled_product(DRAINS, ENDINGS, FLAVOURS)
)
def test_late_handler_fails_if_it_raises(run, end_of, clock, flavour, seconds, raised, fails):
    def steps():
        make("a")
        clock.advance(seconds)
        if raised:
            raise raised

    errors, names = end_of(run, flavour, steps, 120)

    assert [error for error, _ in errors] == ([OVERDUE[0]] if fails else [])
    assert names == ("" if fails and flavour == "atomic" else "a")


@pytest.mark.rule("14.6")
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    ("raised", "flavour"), sampled_product([None, Reject("Broken"), SystemExit(3)], FLAVOURS)
)
def test_late_handler_fails_in_worker_if_it_raises(end_of, clock, monkeypatch, flavour, raised):
    # The handler ends before the watcher notices that it is late, however slow the machine is.
    monkeypatch.setattr(Watcher, "poll", lambda watcher: None)

    def steps():
        make("a")
        clock.advance(6)
        if raised:
            raise raised

    errors, names = end_of(run_worker, flavour, steps, 5)

    assert errors == ([(OVERDUE[0], OVERDUE[1].format(5))] if raised else [])
    assert names == ("" if raised and flavour == "atomic" else "a")


@pytest.mark.rule("14.2")
@pytest.mark.parametrize("flavour", ASYNC_FLAVOURS)
@pytest.mark.parametrize(
    ("moved", "timeout"),
    [(61, 60), pytest.param(0, 0.3, marks=pytest.mark.exhaustive)],
    ids=["clock", "real time"],
)
def test_coroutine_is_cancelled_at_its_timeout(run, end_of, clock, flavour, moved, timeout):
    async def steps():
        await sync_to_async(make)("a")
        clock.advance(moved)
        await asyncio.sleep(3_600)

    errors, names = end_of(run, flavour, steps, timeout)

    assert (errors, names) == ([(OVERDUE[0], OVERDUE[1].format(timeout))], "a")


@pytest.mark.rule("14.2")
@pytest.mark.parametrize("flavour", ASYNC_FLAVOURS)
def test_real_time_counts_although_the_clock_stands_still(run, end_of, clock, flavour):
    errors, _ = end_of(run, flavour, partial(asyncio.sleep, 3_600), 0.02)

    assert errors == [(OVERDUE[0], OVERDUE[1].format(0.02))]


async def wait_for_ever(wait):
    await wait()


async def clean_up(wait):
    try:
        await wait()
    finally:
        await sync_to_async(make)("cleaned up")


async def swallow_cancellation(wait):
    try:
        await wait()
    except asyncio.CancelledError:
        await sync_to_async(make)("swallowed")


async def replace_cancellation(wait):
    try:
        await wait()
    except asyncio.CancelledError:
        raise ValueError("cancelled") from None


async def cancel_itself(wait):
    raise asyncio.CancelledError("by itself")


CANCELLED = [OVERDUE]
CANCELLATIONS = {
    wait_for_ever: (CANCELLED, ""),
    clean_up: (CANCELLED, "cleaned up"),
    swallow_cancellation: ([], "swallowed"),
    replace_cancellation: ([("builtins.ValueError", "cancelled")], ""),
    cancel_itself: ([("asyncio.exceptions.CancelledError", "by itself")], ""),
}


def cancellation_by(steps, timeout):
    """Return the errors and the names with which the steps must end."""
    errors, names = CANCELLATIONS[steps]
    return [(error, text.format(timeout)) for error, text in errors], names


@pytest.mark.rule("14.2")
@pytest.mark.parametrize(
    ("run", "steps", "flavour"), sampled_product([WORKER, *DRAINS], CANCELLATIONS, ASYNC_FLAVOURS)
)
def test_cancelled_coroutine_ends_as_in_worker(run, end_of, clock, flavour, steps):
    async def wait():
        clock.advance(61)
        await asyncio.sleep(3_600)

    assert end_of(run, flavour, partial(steps, wait), 60, lease=300) == cancellation_by(steps, 60)


@pytest.mark.exhaustive
@pytest.mark.parametrize("flavour", ASYNC_FLAVOURS)
@pytest.mark.parametrize("steps", CANCELLATIONS, ids=lambda steps: steps.__name__)
@pytest.mark.parametrize("run", [WORKER, *DRAINS])
def test_coroutine_cancelled_in_real_time_ends_as_in_worker(run, end_of, flavour, steps):
    wait = partial(asyncio.sleep, 3_600)

    assert end_of(run, flavour, partial(steps, wait), 0.3) == cancellation_by(steps, 0.3)


@pytest.mark.rule("14.6")
@pytest.mark.parametrize("flavour", ["plain", "atomic", "async"])
def test_message_settled_before_timeout_stays_so(run, queue, clock, flavour):
    def settle(message):
        message.complete()
        clock.advance(61)

    async def settle_async(message):
        await sync_to_async(settle)(message)

    handle = settle_async if flavour == "async" else settle
    handler("jobs", atomic=flavour == "atomic", timeout=60)(handle)
    message = enqueue("jobs", None)

    (delivery,) = drain(raise_errors=True)

    assert (delivery.state, state_of(message)) == ("completed", "gone")


@pytest.mark.parametrize("atomic", [False, True])
def test_handler_can_outlast_the_lock_duration(run, queue, clock, atomic):
    handler("jobs", atomic=atomic)(lambda message: clock.advance(31))
    message = enqueue("jobs", None, max_attempts=1)

    drain()

    assert state_of(message) == "gone"


@pytest.mark.rule("14.6")
def test_handler_that_raises_after_its_timeout_is_retried(run, queue, clock):
    delays = [61, 0]

    @handler("jobs", timeout=60)
    def take_long_once(message):
        clock.advance(delays.pop(0))
        if delays:
            raise Reject("Late")

    enqueue("jobs", None)

    assert [delivery.state for delivery in drain()] == ["scheduled", "completed"]


@pytest.mark.sample
def test_interrupt_of_late_handler_ends_the_test(run, queue, clock):
    @handler("jobs", timeout=60)
    def interrupt(message):
        clock.advance(61)
        raise KeyboardInterrupt

    enqueue("jobs", None)

    with pytest.raises(KeyboardInterrupt):
        drain()
