"""Each call of a list has its own outcome, and a bad item fails alone."""

from unittest.mock import Mock

import pytest
from django.contrib.auth.models import Group

from django_mqlite import Reject, Retry
from django_mqlite.handlers.lists import list_function_of
from django_mqlite.models import Message, Queue
from django_mqlite.task_backend.from_messages import unchecked_task
from django_mqlite.testing import drain

from . import project
from .support import enqueue, failing_for, run_until_idle, statuses
from .test_mishaps import activate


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


def test_uncounted_retry_does_not_wait_for_its_list_again(define, lists, start_worker, clock):
    def body(items):
        if len(lists) == 1:
            raise Retry(delay=1, counts=False)

    enqueue(index := define(body, wait="1h"), range(3))
    clock.advance(3_600)
    run_until_idle(worker := start_worker(index.queue_name))

    clock.advance(1)
    activate()
    run_until_idle(worker)

    assert lists == [[0, 1, 2], [0, 1, 2]]


def test_pause_of_a_list_is_applied_once(define, caplog):
    def body(items):
        raise Retry(delay=30, pause="key")

    enqueue(define(body), range(5))

    drain(retries=False)

    assert caplog.text.count("has no limit_key") == 1


def test_call_with_a_short_ttl_does_not_wait_for_its_list(define, lists, start_worker):
    index = define(wait=8)
    index.using(ttl=17).enqueue(1)
    run_until_idle(worker := start_worker(index.queue_name))
    assert lists == []

    index.using(ttl=15).enqueue(2)
    run_until_idle(worker)

    assert lists == [[1, 2]]


@pytest.mark.parametrize(
    ("body", "status"),
    [
        (lambda items: items.sort() or items, "FAILED"),
        (lambda items: (item for item in items), "FAILED"),
        (lambda items: items.sort(), "SUCCESSFUL"),
        (lambda items: [items.pop(0), items.pop(0)], "SUCCESSFUL"),
    ],
    ids=["reordered", "generator", "sorted without outcomes", "consumed"],
)
def test_outcomes_that_may_belong_to_other_calls_are_refused(define, lists, body, status):
    results = enqueue(define(body), [2, 1])

    drain()

    assert (statuses(results), len(lists)) == ([status] * 2, 1)


def test_list_in_place_of_an_item_is_refused(define):
    with pytest.raises(TypeError, match="takes one item, not a list"):
        define().enqueue([1, 2])

    assert not Message.objects.exists()


def test_error_of_a_whole_list_says_so(define):
    enqueue(define(failing_for(1)), range(3))

    drain(retries=False)

    assert Message.objects.first().errors[0]["message"] == "bad item (in a list of 3)"


def test_mock_is_not_taken_for_a_list_function():
    assert list_function_of(Mock()) is None


def test_eager_call_does_not_need_the_backends_of_other_tasks(define, settings, monkeypatch):
    backend = {"BACKEND": "django_mqlite.task_backend.MqliteBackend", "OPTIONS": {"EAGER": True}}
    monkeypatch.setattr(project, "other", unchecked_task(func=other, backend="gone"), raising=False)
    Queue.objects.create_queue("default")
    settings.TASKS = {"default": backend}

    assert project.single.enqueue(1).status == "SUCCESSFUL"


def other(): ...


other.__module__ = project.__name__
