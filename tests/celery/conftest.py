"""A Celery app whose broker and result backend are the test's database."""

import sys
from weakref import WeakSet

import pytest
from celery import Celery, _state

from django_mqlite.models import Queue


@pytest.fixture
def app_settings():
    return {}


@pytest.fixture
def app(make_queue, monkeypatch, app_settings):
    monkeypatch.setattr(_state, "_apps", WeakSet())
    monkeypatch.setattr(_state, "default_app", _state.default_app)
    monkeypatch.setattr(_state._tls, "current_app", _state._tls.current_app)
    monkeypatch.setattr("sys.path", list(sys.path))  # Celery adds the working directory
    with Celery("tests", broker="mqlite://", backend="mqlite://", **app_settings) as app:
        app.set_default()
        Queue.objects.sync()
        yield app


@pytest.fixture
def task(app):
    """The decorator of the app's tasks, which names each after its function."""

    def decorate(function=None, **options):
        if function is None:
            return lambda function: decorate(function, **options)
        function.__name__ = function.__name__.replace("<lambda>", "unnamed")  # for Celery
        return app.task(**{"name": function.__name__, "shared": False, "lazy": False, **options})(
            function
        )

    return decorate


@pytest.fixture
def add(task):
    @task
    def add(a, b):
        return a + b

    return add


@pytest.fixture
def echo(task):
    @task
    def echo(value):
        return value

    return echo


@pytest.fixture
def total(task):
    @task
    def total(numbers):
        return sum(numbers)

    return total


@pytest.fixture
def fail(task):
    @task
    def fail(*args):
        raise KeyError("boom")

    return fail


@pytest.fixture
def only_existing_queues(app):
    """Let Celery route to any queue, but create none."""
    assert app.amqp.queues.create_missing
    app.conf.task_create_missing_queues = False
