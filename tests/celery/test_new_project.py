"""The first `migrate` of a project that sends early, and its tests with start_worker()."""

import pytest

from tests.neighbors.conftest import project  # noqa: F401 - a fixture
from tests.support.waiting import wait_until

APP = """
from django.apps import AppConfig

from mysite import celery_app


@celery_app.task(name="double")
def double(number):
    return 2 * number


class Early(AppConfig):
    name = "mysite"

    def ready(self):
        assert celery_app.broker_connection().channel().client.llen("early") == 0
        double.apply_async([1], queue="early")
"""

PROBING_APP = """
from django.apps import AppConfig
from django.db import connection

from mysite import celery_app


class Early(AppConfig):
    name = "mysite"

    def ready(self):
        celery_app.backend.set(key="probe", value="test")
        value = celery_app.backend.get("probe")
        celery_app.backend.delete(key="probe")
        print("probe:", value, celery_app.backend.get("probe"), connection.connection)
"""

FIRST = "INSTALLED_APPS.insert(0, 'mysite.early.Early')\n"

SCRIPT = """
from mysite import celery_app

print(celery_app.broker_connection().channel().client.llen("early"))
"""

BARE_PROBE = """
from celery import Celery

app = Celery(broker="mqlite://", backend="mqlite://")
print("replies:", app.control.ping(), app.control.inspect().ping(), app.AsyncResult("id").state)
"""

OTHER_BROKER = """
import sys

from celery import Celery

Celery(broker="memory://", backend="cache+memory://").send_task("add")
print([name for name in sys.modules if name.startswith("django_mqlite")])
"""

FORKS = """
import multiprocessing

from django.db import connection, transaction

from django_mqlite.models import Message
from mysite.early import double

forks = multiprocessing.get_context("fork")
is_closed = forks.Event()
double.delay(1)
(late := forks.Process(target=lambda: is_closed.wait() and double.delay(2))).start()
connection.close()
is_closed.set()
late.join()
with transaction.atomic():
    (inside := forks.Process(target=double.delay, args=[3])).start()
    inside.join()
print("stored or refused:", Message.objects.count() + inside.exitcode)
"""

IN_THREAD = """
import sys
from threading import Event, Thread

from celery.signals import worker_ready

from mysite.early import celery_app, double

is_ready = Event()
worker_ready.connect(lambda event=is_ready, **_: event.set(), weak=False)
Thread(target=celery_app.worker_main, args=[["worker", "-c1", "-P", "{}"]], daemon=True).start()
is_ready.wait(60)
print("result", double.delay(2).get(60), file=sys.__stdout__)
"""

LOUD_APP = "print('the app was imported')\n"

ROUTER = """
from django.contrib.auth.models import User


class Router:
    def db_for_write(self, model, **hints):
        return "default" if model is User else None
"""

TESTS = """
from celery import chord
from celery.contrib.testing import tasks
from celery.contrib.testing.worker import start_worker
from django.test import TestCase, TransactionTestCase

from . import celery_app
from .early import double


class Committed(TransactionTestCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        worker = start_worker(celery_app, ping_task_timeout=60, shutdown_timeout=60)
        cls.enterClassContext(worker).reload()

    def test_tasks(self):
        results = [double.delay(number) for number in range(30)]
        assert [result.get(60) for result in results] == list(range(0, 60, 2))

    def test_chord(self):
        assert chord([double.s(1), double.s(2)], double.s())().get(60) == [2, 4, 2, 4]


class Uncommitted(TestCase):
    def test_refusal(self):
        with self.assertRaisesMessage(Exception, "TransactionTestCase"), start_worker(celery_app):
            pass
"""


def test_task_that_is_sent_before_the_first_migration_is_stored(project):  # noqa: F811
    project.install_celery(files={"mysite/early.py": APP, "mysite/settings.py": FIRST})
    project.append("mysite/settings.py", "del INSTALLED_APPS[0]\n")

    assert project.run("-c", SCRIPT) == "1\n"


def test_result_backend_can_be_tested_at_each_start(project):  # noqa: F811
    files = {"mysite/early.py": PROBING_APP, "mysite/settings.py": FIRST}
    project.install_celery(files=files, CELERY_RESULT_BACKEND="mqlite://")
    assert "probe: test None None" in project.run("-Werror::RuntimeWarning", "manage.py", "check")

    project.run("manage.py", "migrate", "mqlite_celery", "zero")

    output = project.run("manage.py", "check")
    assert "probe: None None None" in output
    assert "set() does nothing until you run `migrate`" in output
    database = {"ENGINE": "django_mqlite.sqlite3", "NAME": "not/created/yet.sqlite3"}
    project.append("mysite/settings.py", f"DATABASES['default'] = {database}\n")
    assert "probe: None None None" in project.run("manage.py", "help")


def test_probe_loads_the_project_only_if_its_router_needs_that(project):  # noqa: F811
    project.install_celery("loud", files={"loud.py": LOUD_APP, "router.py": ROUTER})

    def probe(*arguments):
        process = project.start("-m", "celery", *arguments)
        return process.exit_code(), "the app was imported" in process.output, process.output

    assert probe("-A", "mysite", "status")[:2] == (69, False)
    assert "as in `celery -A proj`" in probe("-b", "mqlite://", "inspect", "ping")[2]
    project.append("mysite/settings.py", "DATABASE_ROUTERS = ['router.Router']\n")
    assert probe("-A", "mysite", "inspect", "ping")[:2] == (69, True)


def test_bare_app_pings_once_it_can_find_the_settings(project):  # noqa: F811
    project.install_celery()
    failed = project.start("-c", BARE_PROBE)
    assert (failed.exit_code(), "set DJANGO_SETTINGS_MODULE" in failed.output) == (1, True)

    project.variables["DJANGO_SETTINGS_MODULE"] = "mysite.settings"
    assert "replies: [] None PENDING" in project.run("-c", BARE_PROBE)
    with project.running("-m", "celery", "-A", "mysite", "worker", "-c1", "-na@b"):
        wait_until(lambda: "'a@b': {'ok': 'pong'}}]" in project.run("-c", BARE_PROBE), "a pong")


def test_program_with_another_broker_does_not_import_the_package(project):  # noqa: F811
    assert project.run("-c", OTHER_BROKER).splitlines()[-1] == "[]"


def test_start_worker_runs_tasks_in_a_test(project):  # noqa: F811
    files = {"mysite/early.py": APP, "mysite/tests.py": TESTS}
    project.install_celery(files=files, CELERY_RESULT_BACKEND="mqlite://")

    output = project.run("manage.py", "test", "--noinput")

    assert "Ran 3 tests" in output
    assert "Traceback" not in output


def test_call_in_a_fork_is_stored_or_refused(project):  # noqa: F811
    project.install_celery(files={"mysite/early.py": APP, "forks.py": FORKS})

    assert "stored or refused: 3" in project.run("manage.py", "shell", "-c", "import forks")


@pytest.mark.exhaustive
@pytest.mark.parametrize("pool", ["prefork", "solo"])
def test_worker_in_a_thread_ends_with_its_program(project, pool):  # noqa: F811
    project.install_celery(files={"mysite/early.py": APP}, CELERY_RESULT_BACKEND="mqlite://")

    assert "result 4" in project.run("manage.py", "shell", "-c", IN_THREAD.format(pool))
