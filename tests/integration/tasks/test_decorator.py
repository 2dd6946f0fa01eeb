"""`from django_mqlite import task` defines a Django task with the options of both packages."""

import pytest
from django.tasks import Task
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist

import django_mqlite
from django_mqlite import task
from django_mqlite.models import DeadLetter, Message
from django_mqlite.task_backend import Call, MqliteTask, MqliteTaskResult, task_options
from django_mqlite.testing import drain
from django_mqlite.workflows import workflow

from .calls import seen

pytestmark = [pytest.mark.django_db, pytest.mark.any_database]


@task
def echo(value):
    return value


@task(priority=7, takes_context=True, max_attempts=3, backoff=lambda attempt: 1)
@task_options(give_up_on=KeyError)
def fail(context, error):
    seen.append(context.attempt)
    raise {"key": KeyError, "value": ValueError}[error]


@workflow(max_attempts=2, retry_on=ZeroDivisionError)
def divide(flow):
    flow.step("divide", lambda: seen.append("tried") or 1 / 0)


def plain():
    return 7


def test_bare_decorator_returns_a_django_task(tasks_queue, finish):
    assert isinstance(echo, Task)
    assert finish(echo, 7).return_value == 7


@pytest.mark.sample
@pytest.mark.parametrize(("error", "attempts"), [("value", [1, 2, 3]), ("key", [1])])
def test_options_of_both_decorators_apply(tasks_queue, finish, message_of, error, attempts):
    result = finish(fail, error)

    assert seen == attempts
    assert message_of(result).priority == 7


def test_workflow_takes_the_same_options(tasks_queue):
    divide.enqueue()

    drain("default", raise_errors=False)

    assert seen == ["tried"] * divide.max_attempts == ["tried"] * 2


def test_other_backend_ignores_the_options(set_tasks):
    framework = Task.__module__.removesuffix(".base")
    set_tasks({"now": {"BACKEND": f"{framework}.backends.immediate.ImmediateBackend"}})

    assert task(plain, backend="now", max_attempts=3).enqueue().return_value == 7


@pytest.mark.parametrize(
    ("function", "options", "error", "text"),
    [
        (None, {"max_atempts": 3}, TypeError, "max_attempts"),
        (None, {"run_after": 3}, TypeError, "using"),
        ("mail", {}, TypeError, "takes a function"),
        (plain, {"max_attempts": 0}, InvalidTask, "at least 1"),
        (plain, {"former_names": "old"}, InvalidTask, "must be a list"),
    ],
)
def test_mistake_is_named(function, options, error, text):
    with pytest.raises(error, match=text):
        task(function, **options)


def test_star_import_does_not_replace_djangos_decorator():
    assert "task" not in django_mqlite.__all__


def test_classes_take_type_arguments_at_run_time():
    aliases = [MqliteTask[[int], str], MqliteTaskResult[str], Call[str]]

    assert [alias.__args__[-1] for alias in aliases] == [str] * 3


@pytest.fixture
def twins(unique_queue, make_queue, settings):
    """Two calls in different queues that have the same id."""
    settings.MQLITE = {"QUEUES": {"other": {"dedup_window": 600}}}
    make_queue("other", dedup_window=600)
    return [echo.using(queue_name=q, message_id="7").enqueue(q) for q in ("default", "other")]


def test_refresh_keeps_to_the_queue_of_its_call(twins):
    drain("other")

    for result in twins:
        result.refresh()

    assert [(r.status, r.args) for r in twins] == [
        ("READY", ["default"]),
        ("SUCCESSFUL", ["other"]),
    ]
    assert echo.get_result("7").args == ["default"]


def test_deleted_call_is_not_taken_for_its_twin(twins):
    Message.objects.filter(queue="default").delete()
    Message.objects.claim("other")[0].abandon(error=ValueError("once"))

    with pytest.raises(TaskResultDoesNotExist):
        twins[0].refresh()

    assert not twins[0].discard()
    assert not DeadLetter.objects.exists()


def test_result_follows_its_call_into_another_queue(twins):
    twins[0].discard()
    Message.objects.filter(queue="other").delete()
    DeadLetter.objects.redrive([twins[0].id], into="other")

    drain("other")

    twins[0].refresh()
    assert twins[0].return_value == "default"
