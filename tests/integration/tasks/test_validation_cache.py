"""A backend remembers valid tasks only until a setting changes."""

import pytest
from django.tasks.exceptions import InvalidTask

from . import calls


def test_task_is_invalid_after_its_queue_leaves_the_settings(settings):
    settings.TASKS = {"default": {"BACKEND": "django_mqlite.task_backend.MqliteBackend"}}
    settings.MQLITE = {"QUEUES": {"mail": {}}}
    task = calls.note.using(queue_name="mail")
    calls.perform.using(priority=1)

    settings.MQLITE = {}

    with pytest.raises(InvalidTask, match="'mail' is not valid"):
        task.get_backend().validate_task(task)
