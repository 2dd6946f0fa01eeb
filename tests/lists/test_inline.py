"""Lists in drain() and with EAGER, and handlers that take a list of messages."""

import pytest
from django.db import transaction

import django_mqlite
from django_mqlite import Reject, handler, handlers
from django_mqlite.models import Message
from django_mqlite.testing import TooManyAttempts, drain

from .support import enqueue, failing_for, run_until_idle
from .test_declaring import use_backend


@pytest.mark.parametrize("body", [failing_for(1), lambda items: [None, OSError("bad item")]])
def test_drain_raises_the_error_of_a_list(define, body):
    enqueue(define(body), range(2))

    with pytest.raises(OSError, match="bad item"):
        drain(raise_errors=True)

    assert not Message.objects.filter(state="locked").exists()


def test_drain_without_retries_runs_a_list_once(define, lists):
    enqueue(define(failing_for(1), wait="1h"), range(3))

    assert [message.state for message in drain(retries=False)] == ["scheduled"] * 3
    assert lists == [[0, 1, 2]]


def test_limit_of_drain_counts_lists(define, lists):
    enqueue(define(size=3), range(12))

    with pytest.raises(TooManyAttempts):
        drain(limit=2)

    assert len(lists) == 2
    assert len(drain(limit=2)) == 6


def test_eager_runs_the_calls_of_a_transaction_in_lists(define, lists, settings):
    use_backend(settings, EAGER=True)
    index = define(lambda items: items, size=2, wait="1h")

    with transaction.atomic():
        results = [index.enqueue(item) for item in range(3)]

    assert lists == [[0, 1], [2]]
    assert [result.return_value for result in results] == [0, 1, 2]


@pytest.mark.parametrize("result_ttl", [60, 0])
def test_eager_retries_until_the_bad_item_has_failed(define, settings, result_ttl):
    use_backend(settings, EAGER=True, RESULT_TTL=result_ttl)

    results = enqueue(define(failing_for(5), size=4, max_attempts=3), range(8))

    assert [r.status for r in results] == ["SUCCESSFUL"] * 5 + ["FAILED"] + ["SUCCESSFUL"] * 2


def test_wait_runs_the_list_of_its_call(define, lists):
    results = enqueue(define(lambda items: items, wait="1h"), range(3))

    assert (results[1].wait().return_value, lists) == (1, [[0, 1, 2]])


@pytest.fixture
def handle(queue, lists, monkeypatch):
    """Register a handler that passes its list to `body`, and enqueue the numbers up to 3."""
    monkeypatch.setattr(handlers, "_handlers", {})

    def handle(body=lambda messages: None, *, is_async=False, **options):
        def run(messages):
            lists.append([message.data for message in messages])
            return body(messages)

        async def run_async(messages):
            return run(messages)

        handler("jobs", size=3, **options)(run_async if is_async else run)
        return django_mqlite.enqueue_many("jobs", range(4))

    return handle


def dead_letters():
    return [message.data for message in Message.objects.filter(state="dead_lettered")]


@pytest.mark.parametrize("is_async", [False, True])
def test_handler_returns_an_outcome_for_each_message(handle, lists, is_async):
    handle(lambda own: [Reject("Odd") if m.data % 2 else None for m in own], is_async=is_async)

    drain()

    assert (lists, sorted(dead_letters())) == ([[0, 1, 2], [3]], [1, 3])
    assert Message.objects.count() == 2


@pytest.mark.parametrize("atomic", [False, True])
@pytest.mark.parametrize("in_worker", [False, True])
def test_handler_may_settle_some_messages_itself(handle, lists, start_worker, atomic, in_worker):
    def body(messages):
        messages[0].defer()
        for message in messages[1:2]:
            message.complete()

    handle(body, atomic=atomic)

    if in_worker:
        run_until_idle(start_worker("jobs", handlers=handlers.get_handlers()))
    else:
        drain()

    assert lists == [[0, 1, 2], [3]]
    assert [(m.data, m.state) for m in Message.objects.order_by("pk")] == [
        (0, "deferred"),
        (3, "deferred"),
    ]


def test_handler_waits_but_not_for_a_message_of_a_group(handle, lists, start_worker, clock):
    handle(wait=5)
    django_mqlite.enqueue_many("jobs", [4, 5], group_id="group")
    run_until_idle(worker := start_worker("jobs", handlers=handlers.get_handlers()))
    assert lists == [[0, 1, 2], [4], [5]]

    clock.advance(5)
    run_until_idle(worker)

    assert lists[3:] == [[3]]


@pytest.mark.parametrize(
    ("options", "text"), [({"wait": 2}, "needs a size"), ({"size": 0}, "size must be")]
)
def test_invalid_list_of_a_handler_is_refused(options, text):
    with pytest.raises((TypeError, ValueError), match=text):
        handler("jobs", **options)
