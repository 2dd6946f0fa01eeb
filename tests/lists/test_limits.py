"""The limits of a queue count a list as one start, and its cost as the sum of its calls."""

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from django_mqlite import Retry
from django_mqlite.models import Message, Queue
from django_mqlite.task_backend import Call, enqueue_tasks
from django_mqlite.testing import drain

from .support import enqueue, run_until_idle, statuses
from .test_forming import running, sweep


def enqueue_for_keys(task, **counts):
    """Enqueue the items "a0", "a1" and so on with the limit key "a"."""
    return enqueue_tasks(
        Call(task.using(limit_key=key), f"{key}{number}")
        for key, count in counts.items()
        for number in range(count)
    )


def as_text(lists):
    return ", ".join(" ".join(items) for items in lists)


@pytest.mark.parametrize(
    ("queue", "expected"),
    [
        ({"rate": "2/min"}, "a0 a1 a2, a3 a4 a5"),
        ({"max_in_flight": 2}, "a0 a1 a2, a3 a4 a5"),
        ({"cost_rate": "9/min"}, "a0 a1 a2, a3"),
        ({"rate_per_key": "2/min"}, "a0 a1 a2, b0 b1, a3 a4 a5"),
        ({"max_in_flight_per_key": 1}, "a0 a1 a2, b0 b1"),
        ({"cost_rate_per_key": "9/min"}, "a0 a1 a2, b0 b1, a3"),
        ({"cost_rate_per_key": "6/min", "cost_rate": "8/min"}, "a0 a1 a2, b0"),
        ({"fair": True}, "a0 a1 a2, b0 b1, a3 a4 a5, a6"),
    ],
    ids=str,
)
@pytest.mark.rule("33.4")
def test_two_workers_start_what_the_limits_allow(define, start_worker, lists, queue, expected):
    index = define(size=3, cost=2, queue=queue)
    results = enqueue_for_keys(index, a=7, b=2)

    workers = [start_worker(index.queue_name, threads=threads) for threads in (1, 8)]
    for worker in workers:
        worker.run_handlers()

    assert as_text(lists) == expected
    for worker in workers:
        run_until_idle(worker)
    drain()
    assert statuses(results) == ["SUCCESSFUL"] * 9


@pytest.mark.parametrize("option", ["rate", "rate_per_key", "cost_rate", "cost_rate_per_key"])
def test_list_that_a_rate_held_back_does_not_wait_again(define, start_worker, clock, lists, option):
    index = define(wait=20, limit_key="key", queue={option: "1/min"})
    worker = start_worker(index.queue_name)
    for item in range(2):
        index.enqueue(item)
        clock.advance(20)
        run_until_idle(worker)
    assert lists == [[0]]

    clock.advance(47)
    sweep()
    run_until_idle(worker)

    assert lists == [[0], [1]]


@pytest.mark.parametrize(
    ("scope", "expected"), [({}, ""), ({"key": "a"}, "b0 b1"), ({"group": "a"}, "a0 a1, b0 b1")]
)
def test_pause_holds_its_lists(define, lists, scope, expected):
    index = define()
    enqueue_for_keys(index, a=2, b=2)
    queue = Queue.objects.get(name=index.queue_name)

    queue.pause(**scope)
    drain()
    assert as_text(lists) == expected
    queue.resume(**scope)
    drain()

    assert as_text(sorted(lists)) == "a0 a1, b0 b1"


@pytest.mark.parametrize("is_returned", [False, True])
@pytest.mark.parametrize(("pause", "expected"), [("queue", "a0 a1"), ("key", "a0 a1, b0 b1")])
def test_retry_pauses_until_the_list_is_due(define, lists, clock, is_returned, pause, expected):
    def body(items):
        if len(lists) == 1 and is_returned:
            return [Retry(delay=60, pause=pause)] * 2
        if len(lists) == 1:
            raise Retry(delay=60, pause=pause)
        return None

    enqueue_for_keys(define(body, size=2), a=4, b=2)

    drain(retries=False)
    assert as_text(lists) == expected
    clock.advance(60)
    drain(retries=False)

    assert as_text(sorted(lists)) == "a0 a1, a0 a1, a2 a3, b0 b1"


@pytest.mark.parametrize("option", ["cost_rate", "cost_rate_per_key"])
@pytest.mark.parametrize("costs", [[9, 1, 1], [1, 9, 1], [1, 1, *[9] * 15, 1]], ids=str)
def test_cost_above_the_limit_fails_only_its_call(define, option, costs):
    index = define(cost=lambda item: item, limit_key="key")
    results = enqueue(index, costs)
    Queue.objects.configure(index.queue_name, **{option: "5/min"})

    drain()

    assert statuses(results) == ["FAILED" if cost == 9 else "SUCCESSFUL" for cost in costs]
    assert {m.dead_letter_reason for m in Message.objects.filter(cost=9)} == {"CostTooHigh"}


def test_cheap_list_does_not_overtake_a_costly_call(define, start_worker):
    index = define(size=2, cost=lambda item: item, queue={"cost_rate": "10/min"})
    enqueue(index, [5, 6, 1, 1])

    assert running(start_worker(index.queue_name)) == [1]


@pytest.mark.parametrize("queue", [{}, {"fair": True}, {"max_in_flight_per_key": 1}], ids=str)
def test_full_list_starts_behind_many_waiting_keys(define, start_worker, queue):
    index = define(size=3, wait=60, limit_key="{item}", queue=queue)
    enqueue(index, range(1_100))
    enqueue(index, ["hot"] * 3)

    with CaptureQueriesContext(connection) as queries:
        worker = start_worker(index.queue_name)
        worker.poll()

    assert running(worker) == [3]
    assert len(queries) < 300  # not one for each key


def test_key_at_its_limit_causes_no_claims_for_a_waiting_list(define, start_worker, clock):
    index = define(size=2, wait=60, queue={"max_in_flight_per_key": 1})
    enqueue_for_keys(index, a=4, b=1)
    worker = start_worker(index.queue_name)
    assert running(worker) == [2]

    with CaptureQueriesContext(connection) as queries:
        clock.advance(1)
        worker.poll()

    assert [q["sql"] for q in queries if "BEGIN" in q["sql"]] == []
    worker.step()
    worker.poll()
    assert running(worker) == [2]
