"""Explanations, health rules and statistics count a list as one start, from when it is ready."""

import pytest

from django_mqlite import Draft as MessageDraft
from django_mqlite import enqueue_many, handler, timing
from django_mqlite.models import Message, Queue
from django_mqlite.monitoring.health import health
from django_mqlite.monitoring.health.survey import Survey
from django_mqlite.monitoring.statistics import backlog
from django_mqlite.monitoring.statistics.deaths import recent_deaths
from django_mqlite.monitoring.store.calls import calls_store
from django_mqlite.queue.upkeep.sweeps import release_expired_leases
from django_mqlite.queue.workers import register
from django_mqlite.timing import iso
from tests.integration.mqlite_command.calls import answer, mqlite
from tests.support.operations import record

from .support import enqueue, run_until_idle

QUEUE = "tests.lists.project.index"
LONG_LEASE = {"lock_duration": 36_000}


def heartbeat(**facts):
    register("default", record(queues=(QUEUE,), **facts))


def findings():
    return [finding.details for finding in health("default").findings]


def codes():
    return [finding.code for finding in findings()]


def last():
    return Message.objects.order_by("pk").last()


def due_since():
    return Queue.objects.stats_of(QUEUE).due_since_ms


@pytest.fixture
def claim(start_worker):
    """Let the worker w1 claim the lists that are ready."""
    return lambda threads=4: start_worker(QUEUE, threads=threads, name="w1")


# Lists that fill


def test_explanation_has_the_end_of_the_wait(define, clock):
    index, until = define(size=5, wait="30m"), clock.now_ms() + 1_800_000
    index.enqueue(1)
    clock.advance(60)
    index.enqueue(2)
    heartbeat()

    why = last().explain()

    assert (why.code, why.facts["until"]) == ("list_filling", iso(until))
    assert "waits for its list to fill (2 of 5), at most until" in mqlite("why", str(last().pk))


@pytest.mark.parametrize(("calls", "seconds", "ahead"), [(5, 0, 0), (2, 60, 0), (10, 0, 5)])
def test_ready_list_waits_only_for_other_lists(define, clock, calls, seconds, ahead):
    enqueue(define(size=5, wait=60), range(calls))
    clock.advance(seconds)
    heartbeat()

    why = last().explain()

    assert (why.code, why.facts["ahead"]) == ("claimable", ahead)


def test_plain_message_waits_for_its_list(define, make_queue, monkeypatch):
    monkeypatch.setattr("django_mqlite.handlers._handlers", {})
    handler("events", size=5, wait=60)(lambda messages: None)
    make_queue("events")
    enqueue_many("events", [MessageDraft(1), MessageDraft(2)])

    why = last().explain()

    assert why.code == "list_filling"
    assert why.text.endswith("no live worker serves the queue")


def test_list_is_late_only_after_its_wait(define, clock):
    enqueue(define(size=100, wait="30m"), range(50))
    ready_at, seen = clock.now_ms() + 1_800_000, []

    for minutes in (29, 2, 20):
        clock.advance(minutes * 60)
        heartbeat()
        seen.append((codes()[:1], due_since()))

    assert seen == [([], None), ([], ready_at), (["late"], ready_at)]


def test_full_list_is_late_within_the_wait(define, clock):
    index = define(size=5, wait="24h")
    enqueue(index, range(4))
    clock.advance(3_600)
    full_at = clock.now_ms()
    enqueue(index, range(2))
    clock.advance(1_200)
    heartbeat()

    assert (codes()[:1], due_since()) == (["late"], full_at)


def test_full_list_of_a_paused_key_does_not_make_others_late(define, clock):
    index = define(size=2, wait="1h", limit_key="{item}")
    enqueue(index, [1, 1, 2])
    Queue.objects.named(QUEUE).pause(key="1", until="2h")
    clock.advance(1_200)
    heartbeat()

    assert (codes(), due_since()) == ([], None)


def test_filling_list_needs_a_worker(define, clock):
    define(wait="1h").enqueue(1)
    clock.advance(1_200)

    (problem,) = findings()

    assert (problem.code, problem.advice) == ("unserved", "Start `manage.py runworker`.")


@pytest.mark.parametrize(("wait", "grows"), [("1h", False), (0, True)])
def test_filling_list_is_not_a_growing_backlog(define, clock, wait, grows):
    index = define(size=1_000, wait=wait)
    for _ in range(10):
        enqueue(index, range(5))
        clock.advance(30)
    heartbeat()

    assert bool(backlog.trend_of("default", QUEUE).growth) == grows


# Lists that run


def test_running_list_uses_one_slot(define, claim):
    index = define(size=5)
    enqueue(index, range(10))
    claim()
    index.enqueue(10)
    heartbeat()

    (worker,) = answer("workers")["workers"]

    assert worker["in_flight"] == Queue.objects.overview(queue=QUEUE)[0].busy == 2
    assert last().explain().code == "claimable"


def test_running_list_uses_one_of_the_queues_own_slots(define, claim):
    enqueue(define(size=5), range(10))
    claim()
    heartbeat(queue_slots={QUEUE: 3})

    assert Queue.objects.overview(queue=QUEUE)[0].busy == 2


def test_discarded_list_uses_one_slot_until_it_stops(define, claim):
    index = define(size=5)
    enqueue(index, range(5))
    claim()
    for message in Message.objects.all():
        Message.objects.discard(message.pk)
    heartbeat()

    assert answer("workers")["workers"][0]["in_flight"] == 1


def test_late_queue_counts_the_slots_of_lists(define, claim, clock):
    enqueue(define(size=5, queue=LONG_LEASE), range(40))
    claim(threads=2)
    clock.advance(1_200)
    heartbeat(slots=4)

    assert "although 2 of 4 slots are free" in findings()[0].text


def test_any_member_can_stand_for_its_running_list(define, claim):
    enqueue(define(size=5), range(10))
    claim()
    store, ids = (
        calls_store(Message.objects.connection),
        [m.pk for m in Message.objects.order_by("pk")],
    )

    running = store.longest_running(now=timing.now_ms(), id=ids[-1])

    assert [call.id for call in running] == [ids[0], ids[5], ids[-1]]


@pytest.mark.parametrize(
    ("limit", "held", "code"), [(1, 5, "max_in_flight_per_key"), (2, 0, "claimable")]
)
def test_running_list_counts_once_for_its_key(define, claim, limit, held, code):
    index = define(size=5, limit_key="k", queue={"max_in_flight_per_key": limit})
    enqueue(index, range(5))
    claim()
    enqueue(index, range(5))
    heartbeat()

    (key,) = Queue.objects.busiest_keys(QUEUE)

    assert (key.in_flight, key.waiting) == (1, 5)
    assert Queue.objects.stats_of(QUEUE).held_by_keys == held
    assert last().explain().code == code


def test_waiting_list_takes_one_slot_of_its_key(define):
    index = define(size=5, limit_key="k", queue={"max_in_flight_per_key": 2})
    enqueue(index, range(10))
    heartbeat()

    assert last().explain().code == "key_turn"


def test_settled_list_counts_as_one_start_of_the_rate(define, claim, clock):
    enqueue(define(size=50, queue={"rate": "10/min"}), range(100))
    run_until_idle(claim())
    clock.advance(61)

    assert not Survey("default").keeps_rate(QUEUE)


def test_time_to_drain_counts_one_start_for_each_list(define, clock):
    define(size=100, queue={"rate": "1/min"})
    waiting = backlog.Backlog(QUEUE, False, 1_000, 0, 0, {})
    trend = backlog.Trend(size=1_000, minutes=(), rates=backlog.Rates(0, 1, 0), drain_ms=1)

    limited = backlog._within_limits("default", waiting, trend, now=clock.now_ms())

    assert limited.forecast == "drains in about 9 min"


@pytest.mark.parametrize("is_released", [False, True])
def test_death_names_one_call_of_each_list(define, claim, clock, is_released):
    enqueue(define(size=5, queue={"lock_duration": 300}), range(10))
    claim(threads=1)
    clock.advance(1)
    claim(threads=1)
    heartbeat()
    ids = [message.pk for message in Message.objects.order_by("pk")]
    clock.advance(400 if is_released else 100)
    release_expired_leases("default", limit=100, keep=lambda leases: [])

    (death,) = recent_deaths("default")

    assert [run.id for run in death.runs] == [ids[0], ids[5]]
