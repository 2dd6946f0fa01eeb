"""The names in the words of tasks, and the advice for the names of other task queues."""

import copy
import pickle
from datetime import timedelta

import pytest
from django.core.exceptions import ImproperlyConfigured

from django_mqlite import task
from django_mqlite.conf import queue_config
from django_mqlite.models import DeadLetter, Schedule
from django_mqlite.task_backend import MqliteTask, task_options
from django_mqlite.testing import drain

from .calls import echo, seen


@task(takes_context=True, max_attempts=2)
def failing_tick(context):
    seen.append(context.scheduled_for)
    raise ValueError


@task(takes_context=True)
def stopping(context):
    seen.append(context.should_stop)
    context.message.delivery.claim.lose()
    seen.append(context.should_stop)


@task(takes_context=True)
def bound(context):
    return context.request.id


@pytest.mark.parametrize("eager", [False, True])
@pytest.mark.parametrize("declared", [False, True])
def test_every_attempt_has_the_tick(tasks_queue, settings, set_tasks, clock, declared, eager):
    options = {"every": "1h", "task": failing_tick.module_path}
    settings.MQLITE = {"TASK_MODULES": [__name__], "SCHEDULES": {"s": options} if declared else {}}
    set_tasks(QUEUES=["default"], OPTIONS={"EAGER": eager})
    if not declared:
        Schedule.objects.create_schedule("s", **options)
    drain(schedules=True)
    tick = clock.now + timedelta(hours=1)
    clock.advance(4_000)

    drain(schedules=True)
    DeadLetter.objects.redrive([DeadLetter.objects.get().pk])
    drain()
    requested = clock.now
    Schedule.objects.run_now("s")
    clock.advance(60)
    drain()
    failing_tick.enqueue()
    drain()

    assert seen == [tick] * 4 + [requested] * 2 + [None] * 2


def test_should_stop_is_true_once_the_lease_is_lost(tasks_queue, run_once):
    stopping.enqueue()

    run_once()

    assert seen == [False, True]


def test_queue_options_are_listed_in_the_words_of_tasks():
    with pytest.raises(ImproperlyConfigured, match="fail_on_expire") as error:
        queue_config({"xyz": 1}, "queue")

    assert not [word for word in ("dlq", "dead", "delivery") if word in str(error.value)]
    assert not queue_config({"fail_on_expire": False}, "queue").dead_letter_on_expire


@pytest.mark.parametrize("function", [task, task_options, echo.using, MqliteTask])
def test_foreign_option_names_our_option(function):
    for name, advice in (
        ("retries", "max_attempts"),
        ("bind", "takes_context"),
        ("eta", "run_after"),
    ):
        with pytest.raises(TypeError, match=f"no option '{name}': use .*{advice}"):
            function(**{name: 3})


def test_foreign_attribute_names_our_attribute(tasks_queue):
    result = bound.enqueue()

    for owner, name, advice in (
        (result, "get", "result.wait"),
        (result, "revoke", "result.cancel"),
        (result, "anything", "has no attribute 'anything'"),
        (echo, "call_local", "echo.call"),
    ):
        with pytest.raises(AttributeError, match=advice):
            getattr(owner, name)
    with pytest.raises(AttributeError, match=r"use context\.task_result\.id"):
        drain("default", raise_errors=True)


def test_result_can_be_copied_and_pickled(tasks_queue):
    result = echo.enqueue(1)

    assert copy.copy(result) == copy.deepcopy(result) == result
    assert pickle.loads(pickle.dumps(result)) == result


def test_failure_hook_of_celery_names_the_signal():
    with pytest.raises(TypeError, match=r"no option 'on_failure': .* task_finished"):
        task(on_failure=print)
