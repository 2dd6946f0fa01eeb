"""Each call of a list has its own outcome, and a bad item fails alone."""

import pytest
from django.contrib.auth.models import Group

from django_mqlite import Reject, Retry
from django_mqlite.models import Message
from django_mqlite.testing import drain

from .support import enqueue, failing_for, run_until_idle, statuses


@pytest.mark.sample
@pytest.mark.rule("33.1")
def test_due_calls_run_in_lists_of_the_size(define, lists):
    index = define(lambda items: [item * 2 for item in items], size=3)
    results = [index.enqueue(item) for item in range(7)]

    delivered = drain()

    assert lists == [[0, 1, 2], [3, 4, 5], [6]]
    assert statuses(results) == ["SUCCESSFUL"] * 7
    assert [result.return_value for result in results] == [0, 2, 4, 6, 8, 10, 12]
    assert [message.state for message in delivered] == ["completed"] * 7


@pytest.mark.parametrize("queue", [None, {"fair": True}, {"max_in_flight": 2}], ids=str)
@pytest.mark.parametrize("key", [None, "key"])
def test_worker_gives_each_list_one_slot(define, lists, start_worker, queue, key):
    index = define(size=3, queue=queue, limit_key=key)
    results = enqueue(index, range(10))

    worker = start_worker(index.queue_name, threads=2)

    assert Message.objects.filter(state="locked").count() == 6
    run_until_idle(worker)
    assert lists == [[0, 1, 2], [3, 4, 5], [6, 7, 8], [9]]
    assert statuses(results) == ["SUCCESSFUL"] * 10


@pytest.mark.sample
@pytest.mark.parametrize("error", [OSError, Reject])
@pytest.mark.rule("33.2")
def test_bad_item_fails_alone(define, lists, error):
    results = enqueue(define(failing_for(5, error=error), size=16, max_attempts=4), range(16))

    drain()

    assert statuses(results) == ["SUCCESSFUL"] * 5 + ["FAILED"] + ["SUCCESSFUL"] * 10
    assert [len(items) for items in lists if 5 in items][:3] == [16, 4, 1]


@pytest.mark.rule("33.2")
def test_retry_keeps_the_calls_together_until_the_last_attempt(define, lists):
    enqueue(define(failing_for(0, error=Retry), size=8, max_attempts=4), range(8))

    drain()

    assert list(map(len, lists)) == [8, 8, 8] + [1] * 8


def test_returned_exception_concerns_only_its_item(define, lists):
    outcomes = {1: Reject("Invalid"), 2: OSError("busy")}
    results = enqueue(define(lambda items: [outcomes.pop(i, "ok") for i in items]), range(4))

    drain()

    assert lists == [[0, 1, 2, 3], [2]]
    assert statuses(results) == ["SUCCESSFUL", "FAILED", "SUCCESSFUL", "SUCCESSFUL"]
    assert [len(result.errors) for result in results] == [0, 1, 1, 0]


def test_coroutine_takes_a_list(define, lists):
    async def body(items):
        return [-item for item in items]

    results = enqueue(define(body), [1, 2])

    drain()

    assert (lists, statuses(results)) == ([[1, 2]], ["SUCCESSFUL"] * 2)
    assert [result.return_value for result in results] == [-1, -2]


@pytest.mark.rule("33.3")
def test_atomic_list_writes_each_good_item_once(define):
    def body(items):
        Group.objects.bulk_create(Group(name=item) for item in items)
        failing_for(2)(items)

    results = enqueue(define(body, size=4, atomic=True, max_attempts=3), range(6))

    drain()

    assert sorted(Group.objects.values_list("name", flat=True)) == ["0", "1", "3", "4", "5"]
    assert statuses(results).count("FAILED") == 1


def test_calls_of_hundreds_of_alternating_keys_still_share_lists(define, lists, start_worker):
    index = define(size=5, limit_key="{item[0]}")
    enqueue(index, [[key, number] for number in range(5) for key in range(200)])

    start_worker(index.queue_name, threads=1).run_handlers()

    assert lists == [[[0, number] for number in range(5)]]
