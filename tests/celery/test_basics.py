"""The main paths: a call, a retry, a failure, a chain and a chord."""

import pytest
from celery import Celery, chord, group
from celery.exceptions import ChordError, TaskRevokedError
from django.db import transaction

from django_mqlite.models import DeadLetter, Message
from django_mqlite.testing import drain
from tests.support.operations import poll_until_idle

pytestmark = pytest.mark.sample


def test_task_runs_and_returns_its_result(add):
    result = add.delay(1, 2)
    assert result.state == "PENDING"

    drain()

    assert result.get() == 3


def test_rollback_removes_a_whole_chord(add, total):
    with transaction.atomic():
        chord([add.s(1, 1), add.s(2, 2)])(total.s())
        assert Message.objects.count() == 2
        transaction.set_rollback(True)

    assert drain() == []


def test_failed_task_is_a_dead_letter_after_one_run(fail):
    result = fail.delay()

    assert len(drain()) == 1

    with pytest.raises(KeyError, match="boom"):
        result.get()
    assert DeadLetter.objects.get().dead_letter_reason == "TaskFailed"


def test_drain_runs_retries(task):
    @task(bind=True)
    def flaky(self):
        if self.request.retries < 2:
            raise self.retry(countdown=600)
        return self.request.retries

    result = flaky.delay()

    assert len(drain()) == 3
    assert result.get() == 2


def test_chain_of_group_and_chord_passes_results_on(add, total):
    result = (add.s(1, 1) | group(add.s(n) for n in range(3)) | total.s() | add.s(1)).delay()

    drain()

    assert result.get() == 10


def test_failed_member_fails_its_chord(add, fail, total):
    result = chord([add.s(1, 1), fail.s()])(total.s())

    drain()

    assert isinstance(result.result, ChordError)
    with pytest.raises(KeyError):
        result.get()


def test_discarded_member_fails_its_chord(add, total):
    result = chord([add.s(1, 1), add.s(2, 2)])(total.s())

    Message.objects.discard(Message.objects.first().pk)
    drain()

    assert isinstance(result.result, ChordError)


def test_reaper_reports_a_discarded_task_although_no_message_waits(add):
    result = (add.s(1, 1) | add.s(1)).delay()
    Message.objects.discard(Message.objects.get().pk)
    assert result.state == "PENDING"

    poll_until_idle("default")

    assert result.state == "REVOKED"


def test_revoked_link_never_runs(add):
    result = (add.s(1, 1) | add.s(1)).delay()

    result.revoke()
    drain()

    assert result.parent.get() == 2
    with pytest.raises(TaskRevokedError):
        result.get()


def test_ping_has_no_reply_without_a_worker(app):
    assert app.control.inspect().ping() is None


def test_client_that_a_task_creates_does_not_take_over_the_worker(task, add):
    @task
    def notify():
        Celery(broker="memory://", fixups=[])

    notify.delay()
    result = (add.s(1, 1) | add.s(2))()

    drain(raise_errors=True)

    assert result.get() == 4
