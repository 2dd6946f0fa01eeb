"""retry(), autoretry_for, Ignore and Reject, as drain() runs them."""

from contextlib import suppress
from datetime import timedelta

import pytest
from celery.exceptions import Ignore, MaxRetriesExceededError, Reject, Retry
from django.db import connection, transaction

from django_mqlite.models import DeadLetter, Message
from django_mqlite.store.base.rules import MAX_UNCOUNTED_RETRIES
from django_mqlite.testing import drain
from tests.support.engines import execute


def test_retry_waits_for_its_countdown(task, clock):
    @task(bind=True)
    def flaky(self):
        return self.request.retries or self.retry(countdown=600, exc=KeyError("down"))

    result = flaky.delay()

    assert len(drain(retries=False)) == 1
    assert (result.state, repr(result.result)) == ("RETRY", "KeyError('down')")
    clock.advance(600)
    assert len(drain(retries=False)) == 1
    assert result.get() == 1


def test_drain_moves_the_clock_only_to_retries(task, add, clock):
    @task(bind=True)
    def flaky(self):
        return self.request.retries or self.retry(countdown=600)

    started, later = clock.now, add.apply_async((1, 2), countdown=3600)
    flaky.delay()

    drain(raise_errors=True)

    assert timedelta(seconds=300) < clock.now - started <= timedelta(seconds=600)
    assert later.state == "PENDING"


def test_drain_raises_the_error_of_a_failed_task(fail):
    result = fail.delay()

    with pytest.raises(KeyError, match="boom"):
        drain(raise_errors=True)

    assert result.state == "FAILURE"


@pytest.mark.rule("28.2")
def test_retry_survives_the_rollback_of_its_atomic_block(task, add):
    @task(bind=True)
    def flaky(self):
        if not self.request.retries:
            with transaction.atomic():
                add.delay(1, 2)
                raise self.retry()

    flaky.delay()

    assert [message.subject for message in drain()] == ["flaky", "flaky"]


def test_retry_without_throw_is_sent_once(task):
    runs = []

    @task(bind=True, ignore_result=True)
    def flaky(self):
        runs.append(self.request.retries)
        if not self.request.retries:
            self.retry(throw=False)

    flaky.delay()
    drain()

    assert runs == [0, 1]


def test_result_of_a_retry_replaces_that_of_its_first_run(task):
    @task(bind=True)
    def flaky(self):
        if not self.request.retries:
            with suppress(Retry):
                self.retry()
        return self.request.retries

    result = flaky.delay()
    drain()

    assert result.get() == 1


def test_max_retries_ends_in_one_dead_letter(task):
    @task(bind=True, max_retries=2)
    def hopeless(self):
        raise self.retry()

    result = hopeless.delay()

    assert len(drain()) == 3
    assert isinstance(result.result, MaxRetriesExceededError)
    assert DeadLetter.objects.count() == 1


def test_autoretry_repeats_only_the_listed_errors(task):
    errors = [OSError(), OSError(), KeyError("final")]

    @task(autoretry_for=[OSError], retry_backoff=True, max_retries=9)
    def flaky():
        raise errors.pop(0)

    result = flaky.delay()

    assert len(drain()) == 3
    assert isinstance(result.result, KeyError)


def test_retry_keeps_its_queue_priority_and_headers(task, make_queue):
    make_queue("slow")
    seen = []

    @task(bind=True)
    def flaky(self):
        seen.append(self.request.headers["tenant"])
        if self.request.retries < 2:
            raise self.retry(**({} if self.request.retries else {"queue": "slow"}))

    flaky.apply_async(priority=4, headers={"tenant": "acme"})
    messages = drain("celery", "slow")

    assert [(m.queue, m.priority) for m in messages] == [("celery", 4), ("slow", 4), ("slow", 4)]
    assert seen == ["acme"] * 3


@pytest.mark.usefixtures("only_existing_queues")
def test_retry_in_a_missing_queue_is_a_dead_letter(task):
    @task(bind=True)
    def flaky(self):
        raise self.retry(queue="slow")

    result = flaky.delay()

    assert [message.subject for message in drain()].count("flaky") == 1
    assert "no queue 'slow'" in DeadLetter.objects.get().dead_letter_description
    assert result.state == "FAILURE"


def test_ignored_task_keeps_its_own_state(task, add):
    @task(bind=True)
    def skip(self):
        self.update_state(state="SKIPPED")
        raise Ignore

    result = (skip.s() | add.s(1)).delay()

    assert [message.state for message in drain(raise_errors=True)] == ["completed"]
    assert (result.parent.state, result.state) == ("SKIPPED", "PENDING")


def test_rejected_task_is_a_dead_letter(task):
    @task
    def refuse():
        raise Reject("bad input", requeue=False)

    result = refuse.delay()
    drain()

    dead = DeadLetter.objects.get()
    assert (dead.dead_letter_reason, dead.dead_letter_description) == ("Rejected", "bad input")
    assert result.state == "FAILURE"


def test_requeued_task_runs_again_without_acks_late(task):
    rejections = [Reject(requeue=True)] * 12

    @task
    def busy():
        if rejections:
            raise rejections.pop()
        return "done"

    result = busy.delay()

    assert len(drain()) == 13
    assert result.get() == "done"
    assert Message.objects.count() == 1


def test_retry_in_before_start_is_stored_with_the_completion(task):
    counts = []

    def before_start(self, *_):
        if not self.request.retries:
            retry = self.retry(countdown=600, throw=False)
            counts.append(Message.objects.count())
            raise retry

    @task(bind=True, before_start=before_start)
    def patient(self):
        return self.request.retries

    result = patient.delay()
    drain()

    assert (counts, result.get()) == ([1], 1)


def test_task_can_be_requeued_more_often_than_retries_go_uncounted(task, clock):
    rejections = [Reject(requeue=True)] * 2

    @task
    def busy():
        if rejections:
            raise rejections.pop()

    result = busy.delay()
    execute(
        connection, f"UPDATE mqlite_messages SET uncounted_retries = {MAX_UNCOUNTED_RETRIES - 1}"
    )
    for _ in range(3):
        drain(retries=False)
        clock.advance(1)

    assert result.state == "SUCCESS"
