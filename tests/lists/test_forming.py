"""The calls that run together, and the moment at which their list starts."""

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from django_mqlite import Reject, enqueue_many
from django_mqlite.handlers import Handler
from django_mqlite.message import former_names
from django_mqlite.models import Message, Queue
from django_mqlite.queue.lists import waiting
from django_mqlite.store.base.rules import LARGE_BYTES
from django_mqlite.testing import drain
from django_mqlite.worker.upkeep.reaper import run_round, urgent_sweeps
from tests.support.transactions import another_connection

from . import project
from .support import enqueue, run_until_idle, statuses

on_each_kind_of_queue = pytest.mark.parametrize(
    "queue", [{}, {"fair": True}, {"max_in_flight_per_key": 5}], ids=str
)


def sweep():
    run_round(urgent_sweeps(), "default")


def running(worker):
    """Return the number of calls in each of the worker's slots."""
    return [len(message.delivery.members) or 1 for message in worker.pool.running]


@on_each_kind_of_queue
def test_full_list_starts_at_once_and_the_rest_on_time(define, start_worker, clock, lists, queue):
    index = define(size=3, wait=0.8, queue=queue)
    enqueue(index, range(4))
    worker = start_worker(index.queue_name)
    run_until_idle(worker)
    clock.advance(0.5)
    index.enqueue(4)
    run_until_idle(worker)
    assert lists == [[0, 1, 2]]

    assert worker.consumer.poll() == pytest.approx(0.3, abs=1e-4)
    clock.advance(0.299)
    worker.consumer.poll()
    assert running(worker) == []
    clock.advance(0.002)
    worker.consumer.poll()  # without a commit or a notification

    assert running(worker) == [2]


@on_each_kind_of_queue
def test_waiting_list_takes_no_lock(define, start_worker, clock, queue):
    index = define(size=3, wait=60, queue=queue, limit_key="key")
    enqueue(index, range(2))
    worker = start_worker(index.queue_name)

    with CaptureQueriesContext(connection) as queries:
        for _ in range(3):
            clock.advance(1)
            worker.poll()

    assert queries
    assert [q["sql"] for q in queries if "BEGIN" in q["sql"] or "UPDATE" in q["sql"]] == []
    assert worker.consumer.poll() == 1


@pytest.mark.parametrize("wait", [0, 0.5])
@pytest.mark.parametrize(
    "options", [{}, {"round_robin": True}, {"round_robin": True, "prefetch": 4}], ids=str
)
def test_list_starts_beside_a_backlog(define, start_worker, clock, lists, wait, options):
    index = define(size=5, wait=wait, queue={})
    Queue.objects.create_queue("default")
    enqueue_many("default", range(60))  # plain messages, for which PostgreSQL's workers guess
    handlers = {"default": Handler(queue="default", function=lambda message: None)}
    worker = start_worker(index.queue_name, "default", threads=2, handlers=handlers, **options)
    worker.step()
    enqueue(index, range(3))

    for _ in range(4 if wait else 0):
        clock.advance(0.1)
        worker.step()
    assert lists == []
    clock.advance(0.1)
    for _ in range(5 if "prefetch" in options else 3):
        worker.step()

    assert lists == [[0, 1, 2]]
    assert Message.objects.filter(queue="default", state="active").exists()


def test_burst_does_not_wait(define, start_worker, lists):
    index = define(size=3, wait="1h")
    enqueue(index, range(4))

    run_until_idle(worker := start_worker(index.queue_name, burst=True))

    assert lists == [[0, 1, 2], [3]]
    worker.poll()
    assert worker.consumer._done


@pytest.mark.parametrize(
    ("options", "expected"),
    [({"threads": 2, "prefetch": 8}, [3, 3]), ({"threads": 4, "queue_threads": {"q": 1}}, [3])],
    ids=str,
)
def test_worker_claims_one_list_for_each_slot(define, start_worker, lists, options, expected):
    enqueue(define(size=3, queue_name="q"), range(30))
    Queue.objects.create_queue("default")
    worker = start_worker("q", "default", **options)

    for _ in range(3):
        worker.step()
        worker.poll()

    assert running(worker) == expected
    assert Message.objects.filter(state="locked").count() == sum(expected)
    assert set(map(len, lists)) == {3}


def test_list_that_is_full_in_bytes_does_not_wait(define, start_worker, monkeypatch):
    monkeypatch.setattr(waiting, "MAX_LIST_BYTES", 2_500)
    index = define(wait=60)
    enqueue(index, ["x" * 1_000] * 5)

    assert running(start_worker(index.queue_name)) == [2, 2]


def test_large_item_runs_alone(define, lists, settings):
    settings.MQLITE |= {"MAX_BODY_BYTES": 2 * LARGE_BYTES}
    enqueue(define(), ["a", "x" * LARGE_BYTES, "b"])

    drain()

    assert [list(map(len, items)) for items in lists] == [[1, 1], [LARGE_BYTES]]


@on_each_kind_of_queue
@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"priority": 5}, [[1, 3, 0], [2]]),
        ({"max_attempts": 2}, [[0, 1, 2], [3]]),
        ({"correlation_id": "order", "ttl": 60}, [[0, 1, 2], [3]]),
        ({"timeout": 5}, [[0, 2], [1, 3]]),
        ({"backoff": 5}, [[0, 2], [1, 3]]),
        ({"limit_key": "other"}, [[0, 2], [1, 3]]),
        ({"run_after": 5}, [[0, 2]]),
    ],
    ids=str,
)
def test_options_of_calls_decide_their_lists(define, lists, queue, options, expected):
    index = define(size=3, queue=queue)
    for item in range(4):
        (index.using(**options) if item % 2 else index).enqueue(item)

    drain()

    assert lists == expected


def test_wait_begins_when_the_call_is_due(define, start_worker, clock):
    index = define(wait=2)
    enqueue(index.using(run_after=10), range(2))
    clock.advance(11)
    sweep()
    worker = start_worker(index.queue_name)
    assert running(worker) == []

    clock.advance(1)
    worker.poll()

    assert running(worker) == [2]


def test_expired_call_is_left_out(define, start_worker, clock, lists):
    index = define(wait=2)
    for item, ttl in enumerate([60, 1, 60]):
        index.using(ttl=ttl).enqueue(item)
    clock.advance(2)

    run_until_idle(start_worker(index.queue_name))

    assert lists == [[0, 2]]


@on_each_kind_of_queue
@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"unique": True}, [10, 20, 11]),
        ({"unique": "{item}"}, [10, 20, 11]),
        ({"unique": "{item}", "debounce": 5}, [10, 20, 11]),
        ({"unique": "all", "debounce": 5}, [11]),
    ],
    ids=str,
)
def test_repeated_item_runs_once(define, lists, clock, queue, options, expected):
    index = define(queue=queue, **options)
    for item in (10, 20, 10, 11):
        index.enqueue(item)
    clock.advance(5)

    drain()

    assert lists == [expected]


@on_each_kind_of_queue
def test_waiting_list_holds_back_no_other_task(define, start_worker, lists, queue):
    slow = define(name="slow", size=100, wait=60, queue_name="default", queue=queue)
    quick = define(name="quick", size=2, wait=60, queue_name="default")
    enqueue(slow, range(10, 80))
    results = [quick.enqueue(1), project.single.enqueue(0), quick.enqueue(2)]

    run_until_idle(start_worker("default"))

    assert statuses(results) == ["SUCCESSFUL"] * 3
    # Only the first calls of a key have a turn, so their list starts early.
    assert lists == ([[*range(10, 80)], [1, 2]] if queue else [[1, 2]])


@pytest.mark.parametrize("size", [3, 100])
def test_interleaved_tasks_get_full_lists(define, lists, size):
    tasks = [define(name=name, size=size, queue_name="q") for name in ("odd", "even")]
    for item in range(6):
        tasks[item % 2].enqueue(item)

    drain()

    assert lists == [[0, 2, 4], [1, 3, 5]]


def test_renamed_task_keeps_its_queue_and_its_calls(define, lists, monkeypatch):
    monkeypatch.setattr(former_names, "_former", {})
    monkeypatch.setattr(former_names, "_current", {})
    results = enqueue(define(name="old"), range(2))
    monkeypatch.delattr(project, "old")
    index = define(former_names=["old"])
    results += enqueue(index, range(2, 4))

    drain()

    assert index.queue_name == "tests.lists.project.old"
    assert (lists, statuses(results)) == ([[0, 1], [2, 3]], ["SUCCESSFUL"] * 4)


@pytest.mark.parametrize(
    ("queue_name", "expected"), [("own", [[0], [1], [2]]), ("default", [[0, 1, 2]])]
)
def test_converted_task_runs_its_stored_calls(define, lists, queue_name, expected):
    Queue.objects.create_queue("default")
    results = [project.single.enqueue(0), project.single.enqueue(item=1)]
    results.append(define(name="single", queue_name=queue_name).enqueue(2))

    drain("default", queue_name)

    assert (lists, statuses(results)) == (expected, ["SUCCESSFUL"] * 3)


def test_failed_calls_run_as_a_list_after_a_manual_retry(define, lists):
    index = define(lambda items: [Reject("Invalid")] * len(items) if len(lists) == 1 else None)
    results = enqueue(index, range(3))
    drain()

    index.calls.retry()
    drain()

    assert (lists, statuses(results)) == ([[0, 1, 2]] * 2, ["SUCCESSFUL"] * 3)


@pytest.mark.postgresql_only("SQLite has one writer")
@pytest.mark.parametrize("queue", [{}, {"max_in_flight_per_key": 5}], ids=str)
@pytest.mark.parametrize("held", [1, 2])
def test_rows_in_use_are_passed_over(define, start_worker, lists, queue, held):
    index = define(size=2, queue=queue)
    results = enqueue(index, range(4))
    ids = list(Message.objects.order_by("pk").values_list("pk", flat=True))

    with another_connection() as other, other.transaction():
        other.execute("SELECT FROM mqlite_messages WHERE id = ANY (%s) FOR UPDATE", [ids[:held]])
        run_until_idle(worker := start_worker(index.queue_name, threads=1))
        assert statuses(results) == ["READY"] * held + ["SUCCESSFUL"] * (4 - held)
    run_until_idle(worker)

    assert lists[-1] == list(range(held))


@pytest.mark.parametrize("wait", [0, 60])
def test_empty_queue_of_lists_takes_no_lock(define, start_worker, clock, wait):
    index = define(size=2, wait=wait)
    enqueue(index, range(2))
    run_until_idle(worker := start_worker(index.queue_name))

    with CaptureQueriesContext(connection) as queries:
        for _ in range(3):
            clock.advance(1)
            worker.poll()

    assert [query["sql"] for query in queries if "BEGIN" in query["sql"]] == []
