"""A worker decides once how to run a task, and still notices whatever changes later."""

import logging
from contextlib import nullcontext
from datetime import UTC, datetime
from logging.handlers import BufferingHandler

import pytest
from django.tasks import signals, task
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider

from django_mqlite.handlers import Handler
from django_mqlite.message.task_properties import FROM_OUTSIDE, ORIGIN, WORKFLOW_ROLE
from django_mqlite.models import Message
from django_mqlite.task_backend.compat import InvalidTask, UnknownTask
from django_mqlite.worker.running import executor as executor_module
from django_mqlite.worker.running.executor import Executor, steps_around
from tests.support.middleware import middleware

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.any_database]

EARLIER = datetime(2020, 1, 1, tzinfo=UTC)

seen = []


@task(takes_context=True)
def describe(context):
    seen.append((context.task_result.task, context.message.delivery.timer.timeout_ms))


@task
def note_span():
    seen.append(trace.get_current_span().is_recording())


def claim(task_=describe):
    task_.enqueue()
    return Message.objects.claim(task_.queue_name)[0]


@pytest.fixture
def executor(tasks_queue):
    """An executor that has run each task once."""
    executor = Executor(handlers={}, using="default")
    for message in (claim(describe), claim(note_span)):
        assert executor.plan_of(message).run(message).error is None
    seen.clear()
    return executor


def run(executor, message):
    return executor.plan_of(message).run(message)


def test_known_task_is_not_looked_up_again(executor, monkeypatch):
    monkeypatch.setattr(executor_module, "handler_of", None)

    assert (run(executor, claim()).error, seen) == (None, [(describe, None)])


@pytest.mark.parametrize(
    "options",
    [
        {"priority": 1},
        {"queue_name": "other"},
        {"run_after": EARLIER},
        {"timeout": 7},
        {"backend": "second"},
    ],
    ids=lambda options: next(iter(options)),
)
def test_call_with_other_options_gets_its_own_plan(
    tasks_queue, make_queue, set_tasks, settings, options
):
    set_tasks({"second": settings.TASKS["default"]}, QUEUES=["default", make_queue("other").name])
    executor, variant = Executor(handlers={}, using="default"), describe.using(**options)
    seen.clear()

    for task_ in (describe, variant, describe):
        run(executor, claim(task_))

    timeout_ms = 7_000 if "timeout" in options else None
    assert seen == [(describe, None), (variant, timeout_ms), (describe, None)]


@pytest.mark.parametrize("properties", [{ORIGIN: FROM_OUTSIDE}, {WORKFLOW_ROLE: "child"}, ["x"]])
def test_unusual_call_neither_uses_nor_replaces_the_plan(executor, properties):
    plain, unusual = claim(), claim()
    unusual.properties = properties
    plan = executor.plan_of(plain)

    assert executor.plan_of(unusual) is not plan
    assert executor.plan_of(plain) is plan


def test_plain_message_with_the_subject_of_a_task_does_not_run_it(tasks_queue):
    handler = Handler(queue="default", function=lambda message: seen.append("handler"))
    executor = Executor(handlers={"default": handler}, using="default")
    run(executor, call := claim())
    Message.objects.enqueue("default", call.data, subject=call.subject, properties=call.properties)

    run(executor, Message.objects.claim("default")[0])

    assert seen[-1] == "handler"


def test_unreadable_message_of_a_known_task_fails(executor):
    (message := claim()).delivery.claim.mark_unreadable(error := KeyError())

    assert (run(executor, message).error, seen) == (error, [])


def test_task_that_its_module_has_lost_is_unknown(executor, monkeypatch):
    message = claim()
    monkeypatch.delitem(globals(), "describe")

    assert (type(run(executor, message).error), seen) == (UnknownTask, [])


def test_changed_settings_apply_to_a_known_task(executor, settings, set_tasks):
    around = middleware(around_delivery=lambda message: nullcontext(seen.append("middleware")))
    settings.MQLITE = {"MIDDLEWARE": [around]}
    set_tasks(OPTIONS={"TIMEOUT": 9, "RESULT_TTL": 5})

    result = run(executor, claim())

    assert (seen, result.outcome.retain_ms) == (["middleware", (describe, 9_000)], 5_000)


def test_enqueue_notices_that_its_queue_is_no_longer_declared(make_queue, settings, set_tasks):
    set_tasks(QUEUES=["default"])
    settings.MQLITE = {"QUEUES": {make_queue("other").name: {}}}
    (variant := describe.using(queue_name="other")).enqueue()

    settings.MQLITE = {}

    with pytest.raises(InvalidTask, match="'other' is not valid"):
        variant.enqueue()


def test_receiver_that_connects_later_gets_its_signal(executor, request):
    def receive(task_result, **kwargs):
        seen.append(task_result.status)

    signals.task_started.connect(receive)
    request.addfinalizer(lambda: signals.task_started.disconnect(receive))

    run(executor, claim(note_span))

    assert seen == ["RUNNING", False]


def test_log_handler_that_is_added_later_gets_its_record(executor, monkeypatch, caplog):
    message = claim()
    monkeypatch.setattr(signals.logger, "handlers", [log := BufferingHandler(9)])

    with caplog.at_level(logging.INFO, signals.logger.name):
        run(executor, message)

    assert ["RUNNING" in record.getMessage() for record in log.buffer] == [True]


def test_tracer_that_is_installed_later_records_the_attempt(executor, monkeypatch):
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", TracerProvider())

    run(executor, claim(note_span))

    assert seen == [True]


def test_plain_handler_has_no_steps():
    assert steps_around(Handler(queue="jobs", function=print), "default") == []
