"""The watcher takes each measure against a delivery once, and at its time."""

from types import SimpleNamespace

import pytest

from django_mqlite.queue.delivery.state import SoftLimit
from django_mqlite.worker.running import watcher as module
from django_mqlite.worker.running.interrupts import Interruption
from tests.support.operations import enqueue_and_claim


@pytest.fixture
def watch(queue, clock, monkeypatch):
    """Watch a delivery with these traits for 20 seconds; return the measures by their time."""
    measures, started_at = {}, clock.ms

    def note(name):
        seconds = (clock.ms - started_at) / 1_000
        measures[seconds] = f"{measures.get(seconds, '')} {name}".strip()

    def interrupt(delivery, error=Interruption):
        if delivery.code.request_interruption(error, is_final=error is Interruption):
            note(error.__name__)

    monkeypatch.setattr(module, "interrupt", interrupt)
    starts = {"mqlite-watcher": list, "mqlite-rollback": lambda: note("rollback")}
    monkeypatch.setattr(module, "Thread", lambda name, **_: SimpleNamespace(start=starts[name]))
    owner = SimpleNamespace(
        timed_out=lambda _, overruns: note("overrun" if overruns else "timeout"),
        end_grace=lambda: note("retire"),
        give_up=lambda _: note("stuck"),
    )

    def watch(traits):
        message = start(enqueue_and_claim(queue), traits, note)
        watcher = module.Watcher(
            lambda: [message],
            owner=None if "inline" in traits else owner,
            in_main_thread="main" in traits,
            is_replaceable="child" in traits,
        )
        watcher.watch(message.delivery)
        if "discarded" in traits or "released" in traits:
            watcher.end_lease(message, discarded="discarded" in traits)
        for _ in range(80):
            was_lost = message.delivery.claim.is_lost
            watcher.poll()
            if message.delivery.claim.is_lost and not was_lost:
                note("lost")
            clock.advance(0.25)
        return measures

    return watch


def start(message, traits, note):
    delivery = message.delivery
    delivery.code.swap_activity(SimpleNamespace(interrupt=lambda: note("queries")))
    if "async" in traits:
        delivery.code.cancel_with(lambda error: note(type(error).__name__))
    else:
        delivery.code.use_this_thread()
    if "soft" in traits:
        delivery.timer.raise_at_limits(SoftLimit(1_000, UserWarning))
    delivery.start(3_000 if "limited" in traits else None)
    delivery.own_queries = int("saving" in traits)
    if "settled" in traits:
        message.complete()
    if "ended" in traits:
        delivery.end(keeps_deadline=True)
    return message


RAISED = {3.25: "timeout Interruption queries lost", 8: "retire rollback overrun stuck"}

MEASURES = {
    "healthy": {},
    "limited": {
        3.25: "timeout queries lost",
        8: "retire Interruption rollback",
        8.5: "overrun",
        13: "stuck",
    },
    "limited, main thread": RAISED,
    "limited, soft": {1.25: "UserWarning", **RAISED},
    "limited, async": {
        3.25: "timeout queries TimeoutError",
        8: "retire Interruption rollback overrun stuck lost",
    },
    "limited, inline": {3.25: "queries lost"},
    "limited, settled": {},
    "limited, ended": {},
    "soft, saving": {},
    "released, main thread of a child": {0: "lost"},
    "released, async": {0: "LockLost lost"},
    "released, saving": {},
    "released, settled": {},
    "discarded, saving": {0: "lost"},
    "discarded, async": {0: "Discarded lost"},
    "discarded, child": {0: "lost", 5: "retire Interruption rollback", 10: "stuck"},
    "discarded, main thread of a child": {
        0: "Interruption queries lost",
        5: "retire rollback stuck",
    },
}


@pytest.mark.parametrize("traits", MEASURES)
def test_measures_are_taken_once_and_on_time(watch, traits):
    assert watch(traits) == MEASURES[traits]


def test_both_threads_are_rolled_back_until_the_delivery_ends(queue, monkeypatch):
    delivery, aborted = enqueue_and_claim(queue).delivery, []
    delivery.code.thread, delivery.code.sync_thread = 7, 8
    monkeypatch.setattr(module, "abort_transactions", aborted.append)
    steps = iter([list, delivery.end])
    monkeypatch.setattr(module, "time", SimpleNamespace(sleep=lambda _: next(steps)()))

    module._roll_back(delivery)

    assert aborted == [7, 8, 7, 8]


def test_one_thread_watches_until_the_last_delivery_ends(queue, monkeypatch):
    messages, threads = [enqueue_and_claim(queue) for _ in range(2)], []
    ends = [message.delivery.end for message in messages]
    monkeypatch.setattr(module, "time", SimpleNamespace(sleep=lambda _: ends.pop()()))
    monkeypatch.setattr(
        module, "Thread", lambda target, **_: SimpleNamespace(start=lambda: threads.append(target))
    )
    watcher = module.Watcher(messages.copy)
    for message in messages:
        watcher.watch(message.delivery)

    threads[0]()
    watcher.watch(messages[0].delivery)

    assert (ends, len(threads)) == ([], 2)


@pytest.mark.parametrize(
    ("seconds", "is_past_grace", "is_reported"),
    [(4, False, True), (1, True, True), (4, True, False)],
)
def test_ended_lease_is_reported_unless_the_overrun_ended_it(
    queue, clock, monkeypatch, seconds, is_past_grace, is_reported
):
    monkeypatch.setattr(module.Watcher, "_run", lambda _: None)
    message = enqueue_and_claim(queue)
    watcher = module.Watcher(lambda: [message])
    message.delivery.start(3_000)
    watcher.watch(message.delivery).is_past_grace = is_past_grace
    clock.advance(seconds)

    watcher.end_lease(message, discarded=False)
    watcher.poll()

    assert message.delivery.claim.is_loss_logged == is_reported
