"""The undocumented parts of django.tasks and django-tasks that the task backend uses."""

import logging
from dataclasses import fields, replace

import django_tasks.signals
import pytest
from django.tasks import Task, TaskResult, signals, task, task_backends
from django.tasks.base import TASK_REFRESH_ATTRS
from django.tasks.exceptions import InvalidTask
from django.utils.json import normalize_json

from django_mqlite.task_backend import MqliteBackend, MqliteTask
from django_mqlite.task_backend.compat import LOGGING_RECEIVERS

pytestmark = pytest.mark.sample


@task
def answer():
    return 42


def test_task_refresh_attrs_are_the_fields_that_a_run_changes():
    constant = {field.name for field in fields(TaskResult)} - TASK_REFRESH_ATTRS

    assert constant == {"task", "id", "args", "kwargs", "backend"}


def test_return_value_reads_the_field_return_value(make_queue):
    make_queue("default")
    result = answer.enqueue()

    object.__setattr__(result, "status", type(result.status).SUCCESSFUL)
    object.__setattr__(result, "_return_value", 42)

    assert result.return_value == 42


def test_post_init_of_a_result_changes_nothing_that_was_read_from_json(make_queue):
    """MqliteTaskResult skips it."""
    make_queue("default")
    result = answer.enqueue()
    converted = replace(result)

    TaskResult.__post_init__(converted)

    assert converted == result


def test_normalize_json_converts_sequences_and_bytes_and_refuses_objects():
    assert normalize_json({"key": (1, b"text")}) == {"key": [1, "text"]}
    with pytest.raises(TypeError):
        normalize_json(object())


def test_task_class_of_the_backend_is_the_class_of_its_tasks():
    assert type(answer) is MqliteTask


def test_task_is_only_its_fields_and_post_init_validates_them():
    """The result of an unknown task has a Task that was built without its constructor."""
    copy = object.__new__(MqliteTask)
    for field in fields(MqliteTask):
        object.__setattr__(copy, field.name, getattr(answer, field.name))

    assert copy == answer
    assert copy.module_path == f"{__name__}.answer"
    object.__setattr__(copy, "priority", 1_000)
    with pytest.raises(InvalidTask):
        Task.__post_init__(copy)


def test_backend_has_its_queues_and_options_as_attributes():
    backend = MqliteBackend("other", {"QUEUES": ["emails"], "OPTIONS": {"RESULT_TTL": 1}})

    assert (backend.queues, backend.options) == ({"emails"}, {"RESULT_TTL": 1})


def test_task_backends_iterates_over_the_aliases(settings):
    assert list(task_backends) == list(settings.TASKS)


@pytest.mark.parametrize("module", [signals, django_tasks.signals], ids=["framework", "package"])
@pytest.mark.parametrize("name", LOGGING_RECEIVERS)
def test_own_receiver_of_a_signal_logs_one_record_at_its_level(make_queue, caplog, module, name):
    make_queue("default")
    result = answer.enqueue()
    receiver, level = LOGGING_RECEIVERS[name]
    caplog.set_level(logging.DEBUG, module.logger.name)
    caplog.clear()

    getattr(module, receiver)(sender=MqliteBackend, task_result=result)

    assert [record[:2] for record in caplog.record_tuples] == [(module.logger.name, level)]
    assert getattr(module, name).receivers[0][0][0] == id(getattr(module, receiver))
