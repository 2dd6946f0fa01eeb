"""result.cancel() deletes a call that has not started, and no other."""

from contextlib import suppress

import pytest
from asgiref.sync import async_to_sync
from django.db import transaction
from django.tasks.exceptions import TaskResultDoesNotExist

from django_mqlite.models import DeadLetter, Message

from . import calls

pytestmark = [
    pytest.mark.django_db,
    pytest.mark.rule("8.2"),
    pytest.mark.usefixtures("tasks_queue"),
]


@pytest.mark.parametrize("run_after", [None, 60], ids=["ready", "delayed"])
def test_cancelled_call_never_runs_and_frees_its_key_and_group(clock, run_all, sent, run_after):
    task = calls.note.using(run_after=run_after, unique="key", group_id="group")
    result = task.enqueue("old")
    calls.note.using(group_id="group").enqueue("next")

    assert (result.cancel(), result.cancel()) == (True, False)

    task.enqueue("new")
    clock.advance(60)
    run_all()
    assert [args for args, _ in calls.seen] == [("next",), ("new",)]
    assert result.id not in [id for name, *_, id in sent if name == "task_finished"]
    with pytest.raises(TaskResultDoesNotExist):
        result.refresh()


@pytest.mark.parametrize("state", ["running", "retrying", "ready again", "done", "redriven"])
def test_cancel_is_too_late_for_a_call_that_has_started(state):
    result = calls.note.enqueue()
    (message,) = Message.objects.claim("default")
    if state == "done":
        message.complete()
    elif state == "redriven":
        message.reject("Broken", error=ValueError())
        DeadLetter.objects.filter(queue="default").retry()
    elif state != "running":
        message.abandon(delay=60 if state == "retrying" else 0)
    before = list(Message.objects.values())

    assert async_to_sync(result.acancel)() is False
    assert list(Message.objects.values()) == before


def test_cancel_is_rolled_back_with_its_transaction(run_all):
    result = calls.note.enqueue()

    with suppress(ZeroDivisionError), transaction.atomic():
        assert result.cancel()
        raise ZeroDivisionError

    assert run_all() == 1
