"""With --prefetch, messages wait in the worker for a slot, briefly and only if that is harmless."""

import logging
from types import SimpleNamespace

import pytest
from django.db import connection

from django_mqlite import Retry, enqueue, enqueue_many, signals
from django_mqlite.handlers import Handler
from django_mqlite.message import CELERY
from django_mqlite.models import Message, Queue
from django_mqlite.monitoring.statistics.slots import BusySlots, leases_in_slots
from django_mqlite.queue.workers import registered_workers
from django_mqlite.store import for_connection
from django_mqlite.worker.claiming import pending_settles
from django_mqlite.worker.options import WorkerOptions
from django_mqlite.worker.running.lease_renewal import LeaseRenewer
from django_mqlite.worker.running.pool import PATIENCE_MS, PAUSE_MS
from django_mqlite.worker.running.result import DeliveryResult
from django_mqlite.worker.upkeep.registry import WorkerEntry, release_all
from tests.support.operations import outage, overwrite, row_of
from tests.support.stepped_worker import counted_statements, make_worker  # noqa: F401

pytestmark = pytest.mark.django_db(transaction=True)

PATIENCE, PAUSE = PATIENCE_MS / 1_000, PAUSE_MS / 1_000


@pytest.fixture
def handled():
    return []


@pytest.fixture
def start(make_worker, handled):  # noqa: F811
    """Start a worker with two threads and --prefetch 4; its first claim never prefetches."""

    def start(*queues, **options):
        handlers = {
            queue: Handler(queue=queue, function=lambda message: handled.append(message.data))
            for queue in queues
        }
        return make_worker(*queues, handlers=handlers, **{"threads": 2, "prefetch": 4, **options})

    return start


@pytest.fixture
def worker(start, queue):
    """A worker that runs 2 and 3 of the messages 0 to 19, and has prefetched 4 to 7."""
    enqueue_many("jobs", range(20))
    worker = start("jobs")
    worker.step()
    assert locked() == [2, 3, 4, 5, 6, 7]
    return worker


def locked():
    return [message.data for message in Message.objects.filter(state="locked").order_by("pk")]


def message_with(data):
    return next(message for message in Message.objects.all() if message.data == data)


def drain(worker):
    while worker.pool.is_busy:
        worker.step()
        if not worker.pool.is_busy:
            worker.poll()  # the claim may have tried only the first queue


def test_worker_prefetches_nothing_by_default(start, queue):
    enqueue_many("jobs", range(20))

    start("jobs", prefetch=0).step()

    assert locked() == [2, 3]


def test_first_claim_leaves_a_new_backlog_to_other_workers(start, queue):
    enqueue_many("jobs", range(20))

    start("jobs")

    assert locked() == [0, 1]


def test_worker_with_slow_handlers_does_not_prefetch(start, queue, clock):
    enqueue_many("jobs", range(20))
    worker = start("jobs")

    clock.advance(PATIENCE)
    worker.step()

    assert locked() == [2, 3]


def test_slow_handlers_that_end_together_cause_no_prefetching(start, queue, clock):
    enqueue_many("jobs", range(20))
    worker = start("jobs")
    clock.advance(1)

    for _ in range(2):
        worker.pool._deliver(worker.pool._waiting.popleft())
        worker.poll()

    assert locked() == [2, 3]


def test_prefetched_messages_run_in_order_and_share_one_transaction(worker, handled):
    with counted_statements(sqlite=0, postgresql=0):
        worker.run_handlers()
    assert handled == list(range(8))

    with counted_statements(sqlite=6, postgresql=5):
        worker.poll()

    assert locked() == list(range(8, 14))
    assert Message.objects.count() == 12


@pytest.mark.rule("17.14")
@pytest.mark.parametrize("pause", ["queue", "key"])
def test_requested_pause_gives_the_prefetched_messages_back(make_worker, queue, handled, pause):  # noqa: F811
    def handle(message):
        handled.append(message.data)
        if message.data == 2:
            raise Retry(delay=30, pause=pause)

    enqueue_many("jobs", range(20), limit_key="k")
    handlers = {"jobs": Handler(queue="jobs", function=handle)}
    worker = make_worker("jobs", handlers=handlers, threads=2, prefetch=4)
    worker.step()
    assert locked() == [2, 3, 4, 5, 6, 7]

    worker.step()
    worker.step()

    assert (handled, locked()) == ([0, 1, 2, 3], [])
    assert message_with(4).delivery_count == 0


@pytest.mark.rule("17.14")
def test_pause_that_arrives_during_a_claim_gives_its_prefetched_messages_back(worker, handled):
    waiting = worker.pool.prefetch.messages
    prefetched, _ = list(waiting), waiting.clear()
    worker.pool._finish(DeliveryResult(worker.pool._waiting.popleft(), Retry(pause="queue")))
    waiting += prefetched

    worker.poll()

    assert locked() == [3]


def test_prefetched_messages_take_no_more_slots_than_the_worker_has(worker):
    worker.poll()

    assert [message.data for message in worker.pool.running] == [2, 3]


def test_slot_that_became_free_during_the_claim_is_filled(start, queue, handled, monkeypatch):
    enqueue_many("jobs", range(20))
    worker = start("jobs")
    worker.pool._deliver(worker.pool._waiting.popleft())
    claim = pending_settles.settle_and_claim

    def claim_slowly(*arguments, **options):
        monkeypatch.setattr(pending_settles, "settle_and_claim", claim)
        worker.run_handlers()
        return claim(*arguments, **options)

    monkeypatch.setattr(pending_settles, "settle_and_claim", claim_slowly)
    worker.poll()
    worker.poll()

    assert [message.data for message in worker.pool.running] == [2, 3]
    assert locked() == [2, 3, 4, 5, 6]


def test_overdue_messages_return_without_a_trace(start, queue, clock):
    before = [row_of(message) for message in enqueue_many("jobs", range(8))]
    worker, abandoned = start("jobs"), []
    worker.step()

    def record(**facts):
        abandoned.append(facts)

    signals.message_abandoned.connect(record)
    assert worker.consumer.poll() == PATIENCE
    clock.advance(PATIENCE)
    worker.poll()
    signals.message_abandoned.disconnect(record)

    assert [row_of(message_with(data)) for data in range(4, 8)] == before[4:]
    assert not abandoned
    assert worker.consumer.allowance.claimed == 4


def test_overdue_message_does_not_start_while_the_loop_is_blocked(worker, handled, clock):
    clock.advance(PATIENCE)

    worker.run_handlers()

    assert handled == [0, 1, 2, 3]


def test_worker_pauses_prefetching_after_giving_messages_back(worker, handled, clock):
    clock.advance(PATIENCE)
    worker.step()
    worker.step()
    assert locked() == [6, 7]

    clock.advance(PAUSE)
    worker.step()
    worker.step()

    assert locked() == list(range(10, 16))
    drain(worker)
    assert handled == list(range(20))


@pytest.mark.parametrize(
    "columns",
    [
        {"max_delivery_count": 1},
        {"delivery_count": 1},
        {"content_type": CELERY},
        {"reply_to": "workflow:1"},
        {"body": b" " * 65_536 + b"6"},
    ],
    ids=["only attempt", "retry", "celery", "child", "large"],
)
def test_message_that_must_not_wait_is_neither_claimed_nor_overtaken(start, queue, columns):
    messages = enqueue_many("jobs", range(20))
    overwrite(Message.objects.filter(pk=messages[6].pk), **columns)

    start("jobs").step()

    assert locked() == [2, 3, 4, 5]


def test_message_that_expires_soon_does_not_wait(start, queue):
    for data in range(8):
        enqueue("jobs", data, ttl=1 if data == 6 else 60)

    start("jobs").step()

    assert locked() == [2, 3, 4, 5]


@pytest.mark.parametrize(
    "options",
    [
        {"max_attempts": 1},
        {"max_in_flight": 5},
        {"rate": "50/9min"},
        {"fair": True},
        {"max_in_flight_per_key": 5},
        {"rate_per_key": "50/9min"},
    ],
    ids=lambda options: next(iter(options)),
)
def test_queue_with_a_limit_or_one_attempt_is_not_prefetched(start, make_queue, options):
    make_queue("jobs", **options)
    enqueue_many("jobs", range(20))

    start("jobs").step()

    assert locked() == [2, 3]


def test_empty_prefetch_is_not_repeated_with_each_claim(start, make_queue, monkeypatch):
    make_queue("jobs", max_attempts=1)
    enqueue_many("jobs", range(20))
    worker = start("jobs")
    worker.step()

    monkeypatch.setattr(type(for_connection(connection).claim), "prefetch", None)
    worker.step()

    assert locked() == [4, 5]


def test_priorities_and_the_order_of_queues_are_kept(start, queue, make_queue, handled):
    make_queue("later")
    enqueue_many("later", range(100, 109))
    for data in range(27):
        enqueue("jobs", data, priority=data % 3)

    drain(start("jobs", "later"))

    assert handled == [*range(2, 27, 3), *range(1, 27, 3), *range(0, 27, 3), *range(100, 109)]


@pytest.mark.parametrize("threads", [1, 2])
@pytest.mark.parametrize(
    "options", [{"max_in_flight": 1}, {"ordering_mode": "strict_fifo"}], ids=["limit", "order"]
)
def test_earlier_queue_gets_its_turns_as_without_prefetching(
    start, queue, make_queue, handled, options, threads
):
    make_queue("urgent", **options)

    def order(prefetch):
        enqueue_many("urgent", range(100, 105))
        enqueue_many("jobs", range(40))
        handled.clear()
        drain(start("urgent", "jobs", threads=threads, prefetch=prefetch))
        return handled.copy()

    assert order(prefetch=16) == order(prefetch=0)


def test_nothing_is_prefetched_while_an_earlier_queue_waits_for_its_group(start, queue, make_queue):
    make_queue("urgent", ordering_mode="strict_fifo")
    enqueue_many("urgent", [100, 101])
    enqueue_many("jobs", range(20))
    worker = start("urgent", "jobs")

    worker.pool._deliver(worker.pool._waiting.pop())
    worker.poll()

    assert locked() == [100, 1]


@pytest.mark.parametrize("waits_for_limits", [False, True])
def test_nothing_is_prefetched_while_an_earlier_queue_waits_for_a_token(
    start, queue, make_queue, waits_for_limits
):
    make_queue("urgent", rate="1/h")
    enqueue_many("urgent", range(100, 101 + waits_for_limits))
    enqueue_many("jobs", range(20))
    worker = start("urgent", "jobs")

    worker.step()
    worker.step()

    assert (len(locked()) == 2) == waits_for_limits


def test_last_prefetched_message_wakes_the_loop_when_it_starts(worker, handled):
    woken_after = []
    worker.pool._on_finished = lambda: woken_after.append(handled[-1])

    worker.run_handlers()

    assert woken_after == [5, 6, 7]


def test_prefetched_messages_occupy_no_slots_in_monitoring(start, queue):
    enqueue_many("jobs", range(20))
    entry = WorkerEntry(WorkerOptions(using="default", queues=("jobs",), threads=2, name="w"))
    start("jobs", name="w", entry=entry).step()

    workers = registered_workers("default")

    assert len(locked()) == 6
    assert BusySlots("default", workers).of("jobs", workers) == 2
    assert len(leases_in_slots("default", "jobs", workers)) == 2


def test_only_the_head_of_each_group_is_prefetched(start, group_queue, handled, clock):
    for index in range(3):
        for group in "abcde":
            enqueue("groups", f"{group}{index}", group_id=group)
    worker = start("groups")
    worker.step()
    assert locked() == ["c0", "d0", "e0", "a1", "b1"]

    clock.advance(PATIENCE)
    drain(worker)

    assert sorted(handled, key=lambda data: data[0]) == [g + p for g in "abcde" for p in "012"]


def test_max_messages_is_exact(start, queue, handled):
    enqueue_many("jobs", range(20))
    worker = start("jobs", max_messages=7)

    while not worker.consumer._done:
        worker.step()
    assert not worker.pool.prefetch.messages
    drain(worker)

    assert handled == list(range(7))


def test_crash_costs_a_waiting_message_one_attempt_at_most(start, make_queue):
    make_queue("jobs", max_attempts=2)
    enqueue_many("jobs", range(8))
    start("jobs", name="first").step()
    release_all("default", "first", "it was killed")

    start("jobs", name="second").step()
    release_all("default", "second", "it was killed")

    assert [message_with(data).state for data in (6, 7)] == ["active", "active"]


def test_poison_candidate_runs_without_prefetched_messages_beside_it(start, queue, handled):
    _, candidate, *_ = enqueue_many("jobs", range(9))
    deaths = [{"class": "django_mqlite.exceptions.WorkerDied"}] * 2
    overwrite(Message.objects.filter(pk=candidate.pk), delivery_count=2, errors=deaths)
    worker = start("jobs", threads=1)

    worker.step()

    assert locked() == [1]


def test_discarded_message_does_not_start_once_the_worker_knows(worker, handled, caplog):
    renewer = LeaseRenewer("default", worker.pool, unsettled=worker.consumer.settles.messages)
    Message.objects.discard(message_with(5).pk)

    renewer.poll()
    with caplog.at_level(logging.WARNING):
        caplog.clear()
        drain(worker)

    assert handled == [data for data in range(20) if data != 5]
    assert not for_connection(connection).cancellations.stored()
    assert not caplog.records


def test_paused_queue_stops_with_the_prefetched_messages(worker, handled):
    Queue.objects.get(name="jobs").pause()

    drain(worker)

    assert handled == list(range(8))


def test_lost_reply_starts_no_more_messages_than_there_are_slots(start, queue, monkeypatch):
    enqueue_many("jobs", range(20))
    worker, claim = start("jobs"), pending_settles.settle_and_claim

    def lose_reply(*arguments, **options):
        monkeypatch.setattr(pending_settles, "settle_and_claim", claim)
        claim(*arguments, **options)
        raise outage()

    monkeypatch.setattr(pending_settles, "settle_and_claim", lose_reply)
    monkeypatch.setattr(
        "django_mqlite.worker.claiming.pending_settles.may_have_committed", lambda error: True
    )
    worker.step()
    worker.poll()

    assert locked() == [2, 3]
    assert {message_with(data).delivery_count for data in range(4, 8)} == {0}


def test_time_in_the_worker_counts_as_waiting_not_as_running(start, queue, clock):
    entry, times = WorkerEntry(WorkerOptions(using="default", queues=("jobs",))), []
    enqueue_many("jobs", range(3))
    worker = start("jobs", threads=1, entry=entry)
    worker.step()

    clock.advance(0.2)
    worker.step()
    entry.observer._counter = SimpleNamespace(
        add=lambda *_, **t: times.append((t["waited_ms"], t["ran_ms"]))
    )
    entry.observer._add_ended()

    assert times == [(0, 0), (0, 200), (200, 0)]


@pytest.mark.parametrize(
    ("round_robin", "group", "count"), [(False, False, 6), (False, True, 2), (True, True, 6)]
)
def test_groups_stop_prefetching_only_among_ordered_queues(
    start, queue, make_queue, round_robin, group, count
):
    make_queue("later")
    for number in range(20):
        enqueue("jobs", number, group_id=str(number) if group else None)

    start("jobs", "later", round_robin=round_robin).step()

    assert len(locked()) == count
