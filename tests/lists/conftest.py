"""Bulk tasks that record their lists."""

from inspect import iscoroutinefunction

import pytest

from django_mqlite import bulk_task
from django_mqlite.models import Queue
from tests.support.stepped_worker import make_worker  # noqa: F401 - a fixture

from . import project


@pytest.fixture
def lists():
    """The lists that the tasks of `define` were called with."""
    return []


@pytest.fixture
def define(db, clock, lists, monkeypatch, settings):
    """Define a bulk task that passes its list to `body`. `queue` has the options of its queue."""
    settings.MQLITE = {"TASK_MODULES": [project.__name__]}

    def define(body=lambda items: None, *, name="index", queue=None, **options):
        def run(items: list[int]):
            lists.append(list(items))
            return body(items)

        async def run_async(items: list[int]):
            lists.append(list(items))
            return await body(items)

        function = run_async if iscoroutinefunction(body) else run
        function.__module__ = project.__name__
        function.__name__ = function.__qualname__ = name
        task = bulk_task(**options)(function)
        monkeypatch.setattr(project, name, task, raising=False)
        if queue is not None:
            Queue.objects.create_queue(task.queue_name, **queue)
        return task

    return define


@pytest.fixture
def start_worker(transactional_db, make_worker):  # noqa: F811 - the fixture
    """Make a SteppedWorker that has made its first claim. Its handlers end open transactions."""
    return make_worker
