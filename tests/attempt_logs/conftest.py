"""Tasks that log."""

import logging
from inspect import iscoroutinefunction

import pytest

from django_mqlite import task
from tests.integration.admin.conftest import make_staff, viewer  # noqa: F401 - fixtures
from tests.integration.tenants.conftest import in_schema, use_middleware  # noqa: F401 - fixtures

from . import project


@pytest.fixture
def define(make_queue, clock, monkeypatch, settings, caplog):
    """Make a function a task of the project, whose logger lets INFO through."""
    settings.MQLITE = {"TASK_MODULES": [project.__name__], "QUEUES": {"default": {}, "other": {}}}
    make_queue("default")
    make_queue("other")
    caplog.set_level(logging.INFO, project.logger.name)

    def define(function, decorator=task, **options):
        function.__module__, function.__qualname__ = project.__name__, function.__name__
        defined = decorator(**options)(function)
        monkeypatch.setattr(project, function.__name__, defined, raising=False)
        return defined

    return define


@pytest.fixture
def failing(define):
    """Enqueue a task that calls the function with its arguments, and then fails for good."""

    def failing(function, *arguments, **options):
        def fail(password=None):
            function(*arguments)
            raise OSError("the oven is cold")

        async def fail_async(password=None):
            await function(*arguments)
            raise OSError("the oven is cold")

        own = fail_async if iscoroutinefunction(function) else fail
        return define(own, **{"max_attempts": 1, **options}).enqueue(*arguments[:1])

    return failing


def texts(result):
    """Return the texts of each attempt."""
    return [[line.text for line in log.lines] for log in result.logs()]
