"""Runs without a worker: drain(), wait(), the option EAGER, and the assertions."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import timedelta
from threading import Event

import pytest
from asgiref.sync import async_to_sync
from django.db import connection, transaction
from django.tasks import task
from django.test import TestCase, TransactionTestCase

from django_mqlite import Reject
from django_mqlite.models import Message, Queue
from django_mqlite.task_backend import eager
from django_mqlite.testing import FakeClock, assert_enqueued, drain
from django_mqlite.workflows import Call, Cancelled, StepFailed, batch, cancel, send, workflow
from tests.support.waiting import PATIENCE

DAY, WEEK = timedelta(days=1), timedelta(days=7)
done = []


@pytest.fixture(autouse=True)
def _other_queue(settings, default_queue):
    done.clear()
    settings.MQLITE = {"QUEUES": {"default": {}, "other": {}}}
    Queue.objects.create_queue("other")


@pytest.fixture
def set_eager(settings):
    def set_eager(**options):
        backend = {**settings.TASKS["default"], "OPTIONS": {"EAGER": True, **options}}
        settings.TASKS = {"default": backend}

    return set_eager


@pytest.fixture(
    params=["TestCase", pytest.param("autocommit", marks=pytest.mark.django_db(transaction=True))]
)
def either_kind_of_test(): ...


@pytest.fixture(params=["wait", "await_finished", "EAGER"])
def finish(request, set_eager):
    """Return a function that takes a new result to its end, in each of the ways."""
    if request.param == "wait":
        return lambda result: result.wait(PATIENCE)
    if request.param == "await_finished":
        return lambda result: async_to_sync(result.await_finished)(PATIENCE)
    set_eager()
    return lambda result: result


@task
def double(number):
    done.append(number)
    return 2 * number


@task(takes_context=True)
async def flaky(context):
    if context.attempt < 3:
        raise OSError("not yet")
    return context.attempt


@task
def refuse():
    raise Reject("Refused")


@task(takes_context=True)
def split(context):
    context.batch.add([Call(double, 7), Call(tree.using(queue_name="other"), 1)])


@task(takes_context=True)
def report(context):
    return [context.batch.succeeded, context.batch.failed]


@workflow
def tree(flow, depth):
    if depth == 0:
        return flow.call("leaf", Call(double.using(queue_name="other"), 1))
    left = flow.call("left", Call(tree, depth - 1))
    return left + sum(flow.gather("right", [Call(tree.using(queue_name="other"), depth - 1)]))


@workflow
def troubled(flow):
    attempts = flow.call("flaky", Call(flaky))
    try:
        flow.call("refused", Call(refuse))
    except StepFailed as error:
        return [attempts, error.outcomes[0].error]


@workflow
def order(flow):
    flow.step("charge", done.append, "charge")
    try:
        parcel = flow.wait("packed")
    except Cancelled:
        flow.call("refund", Call(double, "refund"))
        raise
    shipped = flow.call("ship", Call(double.using(queue_name="other"), parcel))
    flow.sleep("pause", WEEK)
    flow.step("review", done.append, "review")
    return shipped


@workflow
def approval(flow):
    return flow.call("double", Call(double, flow.wait("answer")))


@workflow
def nap(flow, days):
    flow.sleep("nap", days * DAY)
    return flow.step("wake", done.append, days)


@workflow
def parent(flow, name, *arguments):
    child = {"approval": approval, "nap": nap, "hold": hold, "parent": parent}[name]
    return flow.call("child", Call(child.using(queue_name="other"), *arguments))


class AWeekOfWaits:
    def test_drain_takes_a_run_through_a_week(self):
        with FakeClock() as clock:
            run = order.enqueue()
            drain(raise_errors=True)
            send(run, "packed", 21)
            drain(raise_errors=True)
            clock.advance(WEEK - timedelta(milliseconds=1))
            assert drain(raise_errors=True) == []
            assert done == ["charge", 21]

            clock.advance(timedelta(milliseconds=1))
            drain(raise_errors=True)

        run.refresh()
        assert (run.return_value, done) == (42, ["charge", 21, "review"])


class TestInTestCase(AWeekOfWaits, TestCase): ...


class TestInTransactionTestCase(AWeekOfWaits, TransactionTestCase): ...


def test_drain_retries_a_child_without_ending_a_sleep(clock):
    started = clock.now
    sleeping, retrying = nap.enqueue(1), troubled.enqueue()

    drain()

    for result in (sleeping, retrying):
        result.refresh()
    assert (sleeping.status, retrying.status) == ("READY", "SUCCESSFUL")
    assert started < clock.now < started + timedelta(hours=1)


def test_assert_enqueued_sees_runs_and_children():
    parent.enqueue("nap", 3)
    assert_enqueued(task=parent, args=["nap", 3], count=1)

    drain("default")

    assert_enqueued("other", task=nap, args=[3], kwargs={}, count=1)
    assert_enqueued(nap, queue="other", kwargs={"days": 3}, count=1)
    assert_enqueued(task=parent, args=["nap", 3], count=1)


def test_assert_enqueued_sees_a_batch_until_it_has_run():
    batch([Call(double, 1), Call(double, 2)], then=Call(report))
    assert_enqueued(task=double, args=[2], count=1)
    assert_enqueued(task=report, count=1)

    drain()

    assert_enqueued("default", count=0)


@pytest.mark.usefixtures("either_kind_of_test")
def test_nested_runs_in_two_queues_finish(finish):
    assert finish(tree.enqueue(2)).return_value == 8
    assert done == [1, 1, 1, 1]


def test_children_skip_their_backoff_and_may_fail(finish, clock):
    started = clock.now

    assert finish(troubled.enqueue()).return_value == [3, "Refused"]
    assert clock.now == started


def test_batch_finishes_with_added_and_nested_members(finish):
    calls = [Call(split), Call(refuse), Call(tree, 1)]

    result = finish(batch(calls, then=Call(report.using(queue_name="other"))))

    assert result.return_value == [4, 1]
    assert (result.batch.total, result.batch.pending) == (5, 0)


def test_wait_leaves_the_children_of_other_runs():
    other = batch([Call(double.using(queue_name="other"), 1)])

    batch([Call(double, 2)]).wait()

    other.refresh()
    assert (done, other.batch.pending) == ([2], 1)


@pytest.mark.parametrize("depth", [0, 2])
def test_wait_moves_the_clock_to_the_end_of_a_sleep_within_its_timeout(clock, depth):
    started = clock.now
    run = parent.enqueue("parent", "nap", 2) if depth else nap.enqueue(2)
    with pytest.raises(TimeoutError):
        run.wait(DAY)
    assert (clock.now, done) == (started, [])

    run.wait(WEEK)

    assert (run.status, clock.now) == ("SUCCESSFUL", started + 2 * DAY)


def test_wait_wakes_the_members_in_the_order_of_their_times(clock):
    started = clock.now
    calls = [Call(nap.using(queue_name="other"), 3), Call(nap, 1)]

    batch([*calls, Call(double.using(run_after=2 * DAY, queue_name="other"), 2)]).wait(WEEK)

    assert (done, clock.now) == ([1, 2, 3], started + 3 * DAY)


def test_wait_for_a_run_without_its_event_times_out():
    run = order.enqueue()
    with pytest.raises(TimeoutError, match="mqlite why"):
        run.wait()

    send(run, "packed", 4)

    assert run.wait().return_value == 8


@pytest.mark.usefixtures("either_kind_of_test")
def test_eager_run_resumes_when_its_event_commits(set_eager):
    set_eager()
    run = order.enqueue()
    with suppress(ZeroDivisionError), transaction.atomic():
        send(run, "packed", 1)
        raise ZeroDivisionError

    with transaction.atomic():
        send(run, "packed", 2)
        assert done == ["charge"]

    assert done == ["charge", 2]


def test_eager_run_compensates_when_it_is_cancelled(set_eager):
    set_eager()
    run = order.enqueue()

    cancel(run)

    run.refresh()
    assert (run.status, done) == ("FAILED", ["charge", "refund"])


def test_eager_event_for_a_nested_run_finishes_its_ancestors(set_eager):
    set_eager()
    run = parent.enqueue("parent", "approval")

    send(Message.objects.get(subject=approval.module_path).message_id, "answer", 5)

    run.refresh()
    assert run.return_value == 10


def test_eager_run_has_its_value_without_kept_results(set_eager):
    set_eager(RESULT_TTL=0)

    assert tree.enqueue(1).return_value == 4


@task
def hold():
    started, go_on = done
    started.set()
    assert go_on.wait(PATIENCE)
    return "held"


@pytest.mark.django_db(transaction=True)
def test_eager_run_waits_for_a_child_that_another_thread_runs(set_eager, monkeypatch):
    started, go_on = done[:] = Event(), Event()
    run = parent.enqueue("hold")
    drain("default")
    set_eager()
    monkeypatch.setattr(eager.random, "uniform", lambda *_: go_on.set() or 0)

    def enqueue_behind_the_child():
        with closing(connection):
            double.using(queue_name="other").enqueue(1)

    with ThreadPoolExecutor() as pool:
        pool.submit(enqueue_behind_the_child)
        assert started.wait(PATIENCE)
        send(run, "unrelated")
        go_on.set()

    run.refresh()
    assert run.return_value == "held"
