"""An app uses the queue in post_migrate, or in a migration, before `migrate` has ended."""

import pytest

from tests.neighbors.conftest import project  # noqa: F401 - a fixture

SETTINGS = """
SECRET_KEY = "not a secret"
INSTALLED_APPS = ["accounts", "django_mqlite", "django_mqlite.celery"]
TASKS = {"default": {"BACKEND": "django_mqlite.task_backend.MqliteBackend"}}
MQLITE = {"QUEUES": {"jobs": {}}}
MAILERS = {"default": {"BACKEND": "django_mqlite.mail.EmailBackend", "OPTIONS": {"host": "-"}}}
"""

SECOND_DATABASE = """
DATABASES["queue"] = DATABASES["default"]
DATABASES["default"] = {"ENGINE": "django.db.backends.sqlite3", "NAME": "own.sqlite3"}
DATABASE_ROUTERS = ["django_mqlite.routers.MqliteRouter"]
MQLITE["DATABASE"] = "queue"
"""

# The earliest moment at which an app can connect a receiver.
APPS = """
from django.db.models.signals import post_migrate
from django.dispatch import receiver


@receiver(post_migrate)
def fill(sender, **options):
    from . import tasks

    if sender.label == "accounts":
        tasks.send()
"""

TASKS = """
from celery import Celery
from django.core.mail import send_mail

from django_mqlite import enqueue, task

app = Celery(broker="mqlite://")


@task
def welcome(): ...


def send(*arguments):
    welcome.enqueue()
    enqueue("jobs", 1)
    send_mail("Hello", "", "shop@example.com", ["ann@example.com"])
    app.send_task("add")
"""

TESTS = """
from django.test import TransactionTestCase

from django_mqlite.models import Message


class Flushed(TransactionTestCase):
    databases = "__all__"

    def test_first(self):
        assert Message.objects.filter(queue="default").exists()

    test_second = test_first
"""

MIGRATION = """
from django.db import migrations


class Migration(migrations.Migration):
    dependencies = []
    operations = []
"""

PRELUDE = """
import os
from collections import Counter
from importlib import import_module
from unittest import TestCase

import django
from django.core.management import call_command
from django.db import DatabaseError, connections

os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
django.setup()

from accounts import tasks
from django_mqlite.models import Message

migration = import_module("accounts.migrations.0001_initial").Migration
refused = TestCase().assertRaisesRegex


def run(*arguments, stored=None):
    call_command(*arguments, "--noinput", verbosity=0)
    if stored is not None:
        counts = Counter(Message.objects.values_list("queue", flat=True))
        assert counts == dict.fromkeys(["default", "jobs", "mqlite-mail", "celery"], stored), counts
"""

COMMANDS = """
run("migrate", stored=1)
run("migrate", stored=2)
run("migrate", "accounts", stored=3)
run("flush", stored=1)
run("test", "accounts")
"""

ONE_APP = """
send = tasks.send
for tasks.send in (lambda: tasks.app.send_task("add"), send):
    with refused(DatabaseError, "without an app label"):
        run("migrate", "accounts")
run("migrate", "django_mqlite", "0001", stored=1)
run("migrate", stored=2)
"""

DATA_MIGRATION = """
migration.operations = [django.db.migrations.RunPython(tasks.send)]
with refused(DatabaseError, "'0001_initial'.* dependencies"):
    run("migrate")
migration.dependencies = [("django_mqlite", "0001_initial")]
run("migrate", stored=2)
"""

TWO_DATABASES = """
with refused(DatabaseError, "migrate --database queue"):
    run("migrate")
run("migrate", "--database=queue", stored=1)
run("migrate", stored=2)
"""

TESTS_ON_TWO_DATABASES = """
with refused(Exception, "'queue' is still your real one"):
    run("test", "accounts")
assert Message.objects.count() == 8
django.test.utils.teardown_test_environment()
connections["default"].settings_dict["TEST"]["DEPENDENCIES"] = ["queue"]
connections["queue"].settings_dict["TEST"]["DEPENDENCIES"] = []
run("test", "accounts")
"""


@pytest.fixture
def site(project):  # noqa: F811
    (project.directory / "accounts" / "migrations").mkdir(parents=True)
    modules = dict.fromkeys(["__init__", "models", "migrations/__init__"], "")
    modules |= {"apps": APPS, "tasks": TASKS, "tests": TESTS, "migrations/0001_initial": MIGRATION}
    for name, text in modules.items():
        project.append(f"accounts/{name}.py", text)
    project.append("settings.py", f"{SETTINGS}DATABASES = {{'default': {project.database!r}}}\n")
    return project


def test_receiver_of_the_first_app_enqueues_in_every_command(site):
    assert "Ran 2 tests" in site.run("-c", PRELUDE + COMMANDS)


def test_receiver_of_the_last_app_needs_only_the_first_migration(site):
    site.append("settings.py", "INSTALLED_APPS.reverse()\n")

    site.run("-c", PRELUDE + ONE_APP)


def test_data_migration_enqueues_in_declared_queues(site):
    site.run("-c", PRELUDE + DATA_MIGRATION)


def test_receiver_never_enqueues_in_a_database_that_is_not_ready(site):
    site.append("settings.py", SECOND_DATABASE)

    site.run("-c", PRELUDE + TWO_DATABASES)

    assert "Ran 2 tests" in site.run("-c", PRELUDE + TESTS_ON_TWO_DATABASES)
