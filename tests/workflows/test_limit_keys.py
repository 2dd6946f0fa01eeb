"""Runs, children and callbacks with a limit key or a debounce."""

from unittest.mock import Mock

import pytest
from django.tasks import task

from django_mqlite.models import Message, Queue
from django_mqlite.queue.sending import enqueue_rows
from django_mqlite.task_backend import task_options
from django_mqlite.testing import drain
from django_mqlite.workflows import Call, batch, journal, send, workflow


@pytest.fixture(autouse=True)
def _one_per_key(default_queue):
    Queue.objects.create_queue("default", max_in_flight_per_key=1)


@task
@task_options(limit_key="tenant-{tenant}")
def part(tenant, number=0):
    return number


@task
@task_options(unique=True, debounce=5)
def debounced():
    return "done"


@workflow
@task_options(limit_key="tenant-{tenant}")
def whole(flow, tenant):
    return flow.gather("parts", [Call(part, tenant, number) for number in range(3)])


@workflow
@task_options(unique="approval", debounce=5)
def approval(flow, value):
    return [value, flow.wait("answer")]


@workflow
def with_debounced_child(flow):
    flow.gather("child", [Call(debounced)])


@pytest.fixture(params=["drain", "wait", "EAGER"])
def finish(request, settings):
    """Return a function that takes a new result to its end, and returns its value."""
    if request.param == "EAGER":
        settings.TASKS = {"default": {**settings.TASKS["default"], "OPTIONS": {"EAGER": True}}}

    def finish(result):
        if request.param == "drain":
            drain()
            result.refresh()
        return (result.wait(3_600) if request.param == "wait" else result).return_value

    return finish


def keys():
    return list(Message.objects.order_by("pk").values_list("limit_key", flat=True))


def test_children_run_with_the_only_slot_of_their_parent(finish):
    assert finish(whole.enqueue(7)) == [0, 1, 2]
    assert keys() == ["tenant-7"] * 4


def test_waiting_callback_leaves_its_slot_to_the_members(finish):
    assert finish(batch([Call(part, 7), Call(part, 7)], then=Call(part, 7, 42))) == 42
    assert keys() == ["tenant-7"] * 3


@pytest.mark.parametrize("finish", ["drain", "wait"], indirect=True)
def test_each_delivery_of_a_run_takes_a_token_of_its_key(finish, clock):
    Queue.objects.create_queue("default", rate_per_key="1/min")
    start = clock.now_ms()

    assert finish(whole.enqueue(7)) == [0, 1, 2]
    assert clock.now_ms() - start == 4 * 60_000


def test_run_that_suspends_wakes_the_workers_for_its_slot(monkeypatch):
    monkeypatch.setattr(journal, "notify_after_commit", notify := Mock())
    run = approval.using(unique=False, limit_key="tenant-7").enqueue(1)
    part.enqueue(7)

    assert [message.state for message in drain()] == ["deferred", "completed"]
    assert notify.call_count == 1
    assert send(run, "answer")


def test_repeat_replaces_a_debounced_run_only_until_it_starts(clock):
    first, second = approval.enqueue(1), approval.enqueue(2)
    clock.advance(5)
    drain()

    third = approval.enqueue(3)
    send(third, "answer", "no")
    assert third.wait(60).return_value == [3, "no"]
    send(first, "answer", "yes")

    assert first.id == second.id != third.id
    assert first.wait(60).return_value == [2, "yes"]


def test_debounce_is_refused_where_unique_is():
    with pytest.raises(ValueError, match=r"cannot wait for debounced.*using\(unique=False\)"):
        batch([Call(debounced)])
    with pytest.raises(ValueError, match="cannot be unique"):
        batch([], then=Call(debounced))
    assert (
        "cannot wait for debounced" in with_debounced_child.enqueue().wait(60).errors[0].traceback
    )

    call = Call(debounced.using(unique=False))
    assert batch([call], then=call).wait(0).return_value == "done"


def test_child_whose_queue_ignores_its_key_runs():
    Queue.objects.create_queue("default")

    assert whole.enqueue(7).wait(60).return_value == [0, 1, 2]


def test_child_that_its_queue_refuses_fails_the_run_without_retries():
    Queue.objects.create_queue("default", ordering_mode="group_fifo")

    (error,) = whole.using(limit_key=False, group_id="g").enqueue(7).wait(60).errors

    assert error.exception_class_path.endswith("WorkflowError")
    assert "group_fifo" in error.traceback


def test_members_that_a_large_batch_leaves_unadmitted_are_claimed(monkeypatch):
    monkeypatch.setattr(enqueue_rows, "MAX_ADMITTED", 0)
    batch([Call(part, tenant) for tenant in (1, 1, 2, 3)])

    claimed = Message.objects.claim("default", limit=4)

    assert [message.limit_key for message in claimed] == ["tenant-1", "tenant-2", "tenant-3"]
