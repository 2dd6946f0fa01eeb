"""The timeout of a task: where it is set, where it is stored, and which one applies."""

import inspect
import logging
from datetime import timedelta

import pytest
from django.tasks.exceptions import InvalidTask
from django.utils.log import AdminEmailHandler

from django_mqlite import enqueue
from django_mqlite.handlers import Handler
from django_mqlite.message import timeout_ms_of
from django_mqlite.models import Message
from django_mqlite.queue.delivery.state import Timer
from django_mqlite.task_backend import task_options
from django_mqlite.task_backend.task_handlers import handler_of
from django_mqlite.utils.tracebacks import Place
from tests.support.operations import overwrite

from . import calls

pytestmark = pytest.mark.django_db


@pytest.mark.rule("14.1")
@pytest.mark.parametrize(
    ("enqueue_call", "timeout_ms"),
    [
        (calls.note.enqueue, None),
        (calls.limited.enqueue, 90_000),
        (lambda: calls.limited.using(timeout=5).enqueue(), 5_000),
        (lambda: calls.note.using(timeout=timedelta(minutes=2)).enqueue(), 120_000),
        (lambda: calls.note.using(timeout=0.5).enqueue(), 500),
    ],
    ids=["none", "task_options", "using replaces it", "timedelta", "fraction"],
)
def test_timeout_of_a_task_is_stored_with_its_message(tasks_queue, enqueue_call, timeout_ms):
    result = enqueue_call()

    assert timeout_ms_of(Message.objects.get()) == timeout_ms
    assert calls.note.get_backend().get_result(result.id).task == result.task


@pytest.mark.rule("14.1")
def test_timeout_property_of_a_plain_message_is_not_used(clock, queue):
    message = enqueue("jobs", None, properties={"timeout_ms": "1"})

    assert timeout_ms_of(Message.objects.get(pk=message.pk)) is None


@pytest.mark.parametrize(
    "properties",
    [None, 7, [], {"timeout_ms": 7}, *({"timeout_ms": text} for text in ("", "0", "-1", "x", "²",
                                                                       "9" * 5_000))],
    ids=lambda properties: str(properties)[:20],
)  # fmt: skip
def test_damaged_timeout_is_none(tasks_queue, properties):
    calls.limited.enqueue()
    overwrite(Message.objects.all(), properties=properties)

    assert timeout_ms_of(Message.objects.get()) is None


@pytest.mark.parametrize("timeout", [0, -1, "soon", True, float("nan")], ids=str)
def test_invalid_timeout_is_refused_by_name(timeout):
    with pytest.raises(InvalidTask, match="timeout"):
        task_options(timeout=timeout)
    with pytest.raises(InvalidTask, match="timeout"):
        calls.note.using(timeout=timeout)


def test_timeout_is_given_up_on_without_a_retry(tasks_queue, run_once, clock, monkeypatch):
    monkeypatch.setattr(calls, "act", lambda name: [clock.advance(61), 1 / 0])
    calls.picky.using(timeout=60).enqueue("a")

    run_once()

    message = Message.objects.get()
    assert (message.dead_letter_reason, message.delivery_count) == ("NotRetried", 1)
    assert message.dead_letter_description.startswith("TimeoutError: the attempt ran longer")


@pytest.mark.rule("14.1")
@pytest.mark.parametrize(
    ("task", "of_call", "of_handler", "of_project", "expected"),
    [
        ("note", None, None, None, None),
        ("note", None, None, "10m", 600),
        ("note", None, 70, "10m", 70),
        ("limited", None, 70, "10m", 90),
        ("limited", 5, 70, "10m", 5),
        ("limited", False, 70, "10m", None),
        ("unlimited", None, 70, "10m", None),
        ("unlimited", 5, 70, "10m", 5),
    ],
)
def test_most_specific_timeout_applies(
    tasks_queue, set_tasks, task, of_call, of_handler, of_project, expected
):
    result = getattr(calls, task).using(timeout=of_call).enqueue()
    set_tasks(OPTIONS={"TIMEOUT": of_project})  # after the enqueue: it applies to waiting calls
    of_queue = Handler(
        queue="default", function=print, timeout_ms=of_handler and of_handler * 1_000
    )

    handler = handler_of(Message.objects.get())

    assert handler.timeout_among({"default": of_queue}) == (expected and expected * 1_000)
    assert result.task.get_result(result.id).task == result.task


@pytest.mark.parametrize(
    ("default", "timeout", "error"),
    [(60, None, TimeoutError), (60, False, ZeroDivisionError), (False, None, ZeroDivisionError)],
)
def test_default_timeout_fails_a_task_unless_it_is_exempt(
    tasks_queue, set_tasks, perform, clock, default, timeout, error
):
    set_tasks(OPTIONS={"TIMEOUT": default})

    result = perform(lambda: [clock.advance(61), 1 / 0], timeout=timeout, max_attempts=1)

    assert result.errors[0].exception_class is error


@pytest.mark.parametrize("value", [0, "soon", True])
def test_invalid_default_timeout_is_reported_and_runs_nothing(
    tasks_queue, set_tasks, run_once, value
):
    calls.note.enqueue()
    set_tasks(OPTIONS={"TIMEOUT": value})

    run_once()

    (error,) = calls.note.get_backend().check()
    assert (error.id, "['TIMEOUT']" in error.msg) == ("mqlite.E005", True)
    assert (calls.seen, Message.objects.get().state) == ([], "scheduled")


def test_default_timeout_outside_the_options_is_reported(set_tasks):
    set_tasks(TIMEOUT=5)

    (warning,) = calls.note.get_backend().check()

    assert (warning.id, "['TIMEOUT']" in warning.msg) == ("mqlite.W058", True)


@pytest.mark.rule("14.9")
def test_mail_to_admins_shows_the_stack_at_the_deadline(admins, mailoutbox):
    line = inspect.getsourcelines(calls.act)[1] + 2
    timer = Timer()
    timer.record_stack([Place(calls.__name__, calls.__file__, "act", line)])
    error = timer.error()
    record = logging.makeLogRecord({"exc_info": (type(error), error, error.__traceback__)})

    AdminEmailHandler(include_html=True).emit(record)

    (mail,) = mailoutbox
    assert f'calls.py", line {line}, in act\n    seen.append(name)' in mail.body
