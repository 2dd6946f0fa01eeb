"""A pytest plugin that replaces Celery's worker, broker and result backend with django-mqlite's."""
# ruff: noqa: PLC0415 - the models need the settings

import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import django
import pytest
from celery import _state, signals
from celery.app.backends import BACKEND_ALIASES
from celery.contrib.testing import worker as celery_worker
from celery.contrib.testing.manager import Manager
from celery.contrib.testing.tasks import ping
from django.conf import settings
from django.core.management import call_command

from tests import settings as test_settings
from tests.support import postgresql

os.environ["TEST_BROKER"] = "mqlite://"  # read when Celery's conftest.py is imported


def pytest_configure():
    database = test_settings.DATABASES["default"]
    if test_settings.ENGINE == "postgresql":
        database["NAME"] = postgresql.create_database()
    settings.configure(
        DATABASES={"default": database}, INSTALLED_APPS=["django_mqlite", "django_mqlite.celery"]
    )
    django.setup()
    # Many tests skip themselves unless the URL of the result backend begins with "redis".
    BACKEND_ALIASES["redis"] = BACKEND_ALIASES["mqlite"]
    celery_worker.start_worker = start_worker
    Manager.wait_until_idle = wait_until_idle


@contextmanager
def start_worker(app, **_):
    """Run a worker in this process with one slot, as Celery's tests do."""
    from django_mqlite.celery.backend import ResultBackend
    from django_mqlite.handlers import get_handlers
    from django_mqlite.worker.options import WorkerOptions
    from django_mqlite.worker.processes.process import run_worker_process
    from django_mqlite.worker.shutdown import Shutdown

    assert isinstance(app.backend, ResultBackend)
    type(_state._tls).current_app = app  # each test makes another app the default
    hide_publish_receivers()
    call_command("migrate", verbosity=0)
    options = WorkerOptions(using="default", queues=("celery",), threads=1)
    shutdown = Shutdown()
    with ThreadPoolExecutor() as pool:
        worker = pool.submit(run_worker_process, options, get_handlers(), shutdown)
        try:
            yield
        finally:
            shutdown.request()
        assert worker.result().code == 0


def hide_publish_receivers():
    """Hide the tests' receivers from tasks, which Celery runs in a process forked before them."""
    from django_mqlite.celery.runs import current_run

    receivers = signals.before_task_publish._live_receivers
    signals.before_task_publish._live_receivers = lambda sender: (
        [] if current_run.get() else receivers(sender)
    )


def wait_until_idle(manager):
    """Wait for the tasks that are due, and discard the others. Celery uses remote control."""
    from django_mqlite.models import Message

    while Message.objects.filter(state__in=["active", "locked"]).exists():
        time.sleep(0.02)
    for message in Message.objects.filter(state="scheduled"):
        Message.objects.discard(message.pk)


@pytest.fixture(autouse=True)
def _ping_with_a_task(request, monkeypatch):
    """Replace the remote control with which many tests first check that the worker is running."""

    def assert_ping(manager):
        assert ping.delay().get(timeout=60) == "pong"

    monkeypatch.setattr(request.module, "assert_ping", assert_ping, raising=False)


@pytest.fixture(autouse=True)
def _test_polling(request, monkeypatch):
    """Run the tests of get_many(), which skip themselves unless the backend has this class."""
    if "test_join_native" in request.node.name:
        monkeypatch.setattr(request.module, "BaseKeyValueStoreBackend", object)


@pytest.fixture(autouse=True)
def _count_when_idle(request, monkeypatch):
    """Wait for the worker, because two seconds for 42 tasks are too few on a busy machine."""
    if "group_fail_multiple" in request.node.name:
        await_count = request.module.await_redis_count

        def await_count_when_idle(*args, **kwargs):
            wait_until_idle(request.getfixturevalue("manager"))
            await_count(*args, **kwargs)

        monkeypatch.setattr(request.module, "await_redis_count", await_count_when_idle)
