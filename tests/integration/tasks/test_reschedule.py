"""A rescheduled call keeps its result, and stays one that its task could have enqueued."""

from datetime import timedelta

import pytest
from django.tasks.exceptions import InvalidTask

from django_mqlite.extensions import extensions
from django_mqlite.mail.extension import MailExtension
from django_mqlite.message import FROM_OUTSIDE, ORIGIN, TASK
from django_mqlite.message.mail import MAIL, MAIL_QUEUE
from django_mqlite.models import Message
from django_mqlite.testing import drain

from . import calls

pytestmark = [pytest.mark.django_db, pytest.mark.rule("30.7")]


@pytest.fixture(autouse=True)
def _queues(unique_queue, make_queue, set_tasks):
    set_tasks(QUEUES=["default", "slow"])
    for name in ("slow", "undeclared"):
        make_queue(name)


def test_result_follows_its_call(clock, commit, sent):
    result = calls.echo.enqueue(7)

    with commit():
        assert calls.echo.calls.reschedule(run_after="1h", priority=50, queue="slow") == 1

    assert "task_finished" not in [name for name, *_ in sent]
    task = calls.echo.get_result(result.id).task
    assert (task.queue_name, task.priority) == ("slow", 50)
    assert task.run_after == result.enqueued_at + timedelta(hours=1)
    clock.advance(3_600)
    drain("slow")
    result.refresh()
    assert (result.return_value, result.attempts) == (7, 1)


@pytest.mark.parametrize(
    ("options", "changes", "error"),
    [
        ({}, {"priority": 101}, "priority must be"),
        ({}, {"queue": "undeclared"}, "not valid for backend"),
        ({"message_id": "once"}, {"queue": "slow"}, "no dedup_window"),
    ],
)
def test_option_that_the_task_would_refuse_is_refused(options, changes, error):
    calls.echo.using(**options).enqueue(7)

    with pytest.raises(InvalidTask, match=error):
        calls.echo.calls.reschedule(**changes)

    assert calls.echo.calls.filter(queue="default", priority=0).exists()


def test_call_from_outside_stays_in_the_only_queue_that_runs_it():
    options = {"subject": calls.echo.module_path, "properties": {ORIGIN: FROM_OUTSIDE}}
    Message.objects.enqueue("default", {"args": [7], "kwargs": {}}, content_type=TASK, **options)

    with pytest.raises(InvalidTask, match="not its own queue"):
        calls.echo.calls.reschedule(queue="slow")


def test_mail_stays_in_a_queue_that_sends_it(make_queue, monkeypatch):
    monkeypatch.setitem(extensions, MailExtension.label, MailExtension())
    make_queue(f"{MAIL_QUEUE}-bulk")
    Message.objects.enqueue("default", b"{}", content_type=MAIL)

    with pytest.raises(ValueError, match="mail is sent only from"):
        Message.objects.all().reschedule(queue="slow")
    assert Message.objects.all().reschedule(queue=f"{MAIL_QUEUE}-bulk") == 1


def test_postponed_debounced_call_still_runs(clock):
    result = calls.echo.using(unique=True, debounce=5).enqueue(7)

    calls.echo.calls.reschedule(run_after="1h")

    clock.advance(3_600)
    drain("default")
    result.refresh()
    assert result.return_value == 7
