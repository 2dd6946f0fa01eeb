"""wait(), await_finished() and discard() of a result, in a test without a worker."""

import asyncio

import pytest
from asgiref.sync import async_to_sync
from django.core.exceptions import SynchronousOnlyOperation
from django.db import transaction
from django.tasks.exceptions import TaskResultDoesNotExist

from django_mqlite.exceptions import TransactionRefused
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.task_backend import waiting

from . import calls

pytestmark = pytest.mark.usefixtures("default_queue")


@pytest.fixture
def default_queue(make_queue):
    return make_queue("default")


@pytest.fixture(params=["wait", "await_finished"])
def wait(request):
    if request.param == "wait":
        return lambda result, timeout=5: result.wait(timeout=timeout)
    return lambda result, timeout=5: async_to_sync(result.await_finished)(timeout=timeout)


@pytest.fixture(
    params=["TestCase", pytest.param("autocommit", marks=pytest.mark.django_db(transaction=True))]
)
def either_kind_of_test(monkeypatch):
    """Ignore the workers that other tests keep for the whole session."""
    monkeypatch.setattr(waiting.psutil.Process, "children", lambda self, recursive: [])


@pytest.mark.usefixtures("either_kind_of_test")
@pytest.mark.parametrize("has_fake_clock", [False, True])
@pytest.mark.sample
def test_wait_runs_the_task_and_its_retries(wait, has_fake_clock, request):
    if has_fake_clock:
        request.getfixturevalue("clock")
    result = calls.attempt.using(backoff=3600).enqueue("x")
    later = calls.note.enqueue()

    assert wait(result) is result

    assert (result.status, result.return_value) == ("SUCCESSFUL", 3)
    later.refresh()
    assert later.status == "READY"


def test_wait_returns_a_failed_result_and_follows_a_redrive(wait, message_of):
    result = calls.fail.using(max_attempts=2).enqueue(2)

    assert (wait(result).status, result.attempts) == ("FAILED", 2)
    DeadLetter.objects.redrive([message_of(result).pk])
    assert wait(result).return_value == "at last"


def test_wait_runs_the_earlier_calls_of_the_group():
    Queue.objects.configure("default", ordering_mode="group_fifo")
    calls.failures.append(ConnectionError())
    calls.picky.using(group_id="g").enqueue("first")

    calls.picky_async.using(group_id="g").enqueue("second").wait(timeout=5)

    assert calls.seen == ["first", "first", "second"]


def test_task_can_wait_for_another_task(perform):
    assert perform(lambda: calls.echo.enqueue(7).wait(timeout=5).return_value).return_value == 7


def test_wait_moves_a_fake_clock_only_within_the_timeout(clock, wait):
    start, result = clock.ms, calls.bare.using(run_after=3600).enqueue()

    with pytest.raises(TimeoutError, match=r"not finished within 3000 s: it is READY"):
        wait(result, timeout=3000)
    assert clock.ms == start

    assert wait(result, timeout="2h").return_value == "bare"
    assert clock.ms == start + 3_600_000


def test_wait_moves_a_fake_clock_to_the_next_token_of_a_rate(clock):
    Queue.objects.configure("default", rate="1/h")
    calls.bare.enqueue()

    assert calls.bare.enqueue().wait(timeout="2h").status == "SUCCESSFUL"


@pytest.mark.usefixtures("either_kind_of_test")
def test_wait_does_not_run_a_task_before_its_time(wait):
    result = wait(calls.bare.using(run_after=0.05).enqueue())

    assert (result.task.run_after - result.started_at).total_seconds() < 0.001


@pytest.mark.usefixtures("either_kind_of_test")
def test_wait_for_a_paused_queue_times_out(default_queue, wait):
    default_queue.pause()

    with pytest.raises(TimeoutError):
        wait(calls.bare.enqueue(), timeout=0.03)


def test_expired_task_ends_the_wait(clock):
    result = calls.bare.using(ttl=10).enqueue()
    clock.advance(11)

    assert "TTLExpired" in result.wait(timeout=5).errors[0].traceback


@pytest.mark.usefixtures("either_kind_of_test")
def test_wait_in_a_transaction_is_refused(wait):
    with transaction.atomic():
        result = calls.note.enqueue()
        with pytest.raises(TransactionRefused, match="non_atomic_requests"):
            wait(result, timeout=None)

    assert calls.seen == []


def test_wait_in_an_event_loop_names_the_coroutine():
    result = calls.bare.enqueue()

    async def block():
        result.wait(timeout=5)

    with pytest.raises(SynchronousOnlyOperation, match="await_finished"):
        asyncio.run(block())


@pytest.mark.parametrize("timeout", [-1, "soon", True, float("nan")])
def test_invalid_timeout_is_refused(timeout):
    with pytest.raises((TypeError, ValueError), match="timeout must be"):
        calls.bare.enqueue().wait(timeout=timeout)


def test_result_that_is_not_kept_is_reported(set_tasks, wait):
    set_tasks(OPTIONS={"RESULT_TTL": 0})

    with pytest.raises(TaskResultDoesNotExist, match="RESULT_TTL is 0"):
        wait(calls.note.enqueue())

    assert len(calls.seen) == 1
    assert wait(calls.reject.enqueue()).status == "FAILED"


def test_deleted_task_is_reported_unless_its_success_is_known():
    done, deleted = calls.bare.enqueue().wait(), calls.bare.enqueue()
    Message.objects.filter(state="completed").delete()
    Message.objects.filter(queue="default").delete()

    assert done.wait().return_value == "bare"
    with pytest.raises(TaskResultDoesNotExist, match="pruned or deleted"):
        deleted.wait()
    assert deleted.discard() is False


@pytest.mark.parametrize("name", ["discard", "adiscard"])
def test_discard_fails_an_unfinished_task(name):
    def discard(result):
        return result.discard() if name == "discard" else async_to_sync(result.adiscard)()

    result, done = calls.note.using(run_after=60).enqueue(), calls.bare.enqueue().wait()

    assert [discard(result), discard(result), discard(done)] == [True, False, False]

    assert (result.status, done.status) == ("FAILED", "SUCCESSFUL")
    assert result.wait(timeout=0).errors[0].exception_class.__name__ == "Discarded"
    assert calls.seen == []


def test_wait_for_a_successful_result_needs_no_query(wait, django_assert_num_queries):
    result = calls.bare.enqueue().wait()

    with django_assert_num_queries(0):
        assert wait(result).status == "SUCCESSFUL"
