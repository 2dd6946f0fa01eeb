"""Real `runworker` processes that serve the Celery app of project.py."""

import json
import sys
from functools import partial

import pytest
from celery import _state
from django.core.management import call_command
from django.test import override_settings

from tests.support import workers

from . import project


@pytest.fixture(autouse=True)
def app(database, monkeypatch):
    """The project's app. It publishes to `database`, whose start() runs a worker for it."""
    monkeypatch.setattr(workers, "SETTINGS", "tests.celery.workers.settings")
    monkeypatch.setenv(project.DIRECTORY, str(database.beside))
    monkeypatch.setattr(_state, "default_app", project.app)
    monkeypatch.setattr(_state._tls, "current_app", project.app)
    monkeypatch.setattr("sys.path", list(sys.path))  # Celery adds the working directory
    call_command("migrate", "mqlite_celery", database=workers.ALIAS, verbosity=0)
    database.queue("celery", backoff_base=0)
    with override_settings(DATABASE_ROUTERS=[workers.WorkerRouter()]):
        yield project.app


@pytest.fixture
def configure(monkeypatch):
    """Set Celery settings, such as `imports`, in the workers that the test starts afterwards."""
    settings = {}

    def configure(**more):
        settings.update(more)
        monkeypatch.setenv(project.SETTINGS, json.dumps(settings))

    return configure


@pytest.fixture
def celery(database):
    """Start the `celery` program for the project."""
    return partial(database.run, "-A", project.__name__, module="celery")


@pytest.fixture
def start(celery):
    """Start `celery worker` with one process, and wait until it can claim."""
    return lambda *arguments: celery("worker", "-c1", "-linfo", *arguments).wait_ready()
